// Finds the deletions in the history. Only a watch reports them.

import { useEffect, useState } from "preact/hooks";
import { ApiError, Code, stream, toApiError } from "../api/client";
import type { Int64 } from "../api/types";
import type { KeyValue } from "./kv";
import { type Interval, rangeFields } from "./ranges";
import type { WatchResponse } from "./watch";

/** Only the newest deletions are kept, because one request can delete a million keys. */
export const DELETIONS_MAX = 200;

export interface Deletions {
  /** The newest comes first. */
  found: KeyValue[];
  error?: ApiError;
}

/** Follows the deletions while `interval` is given. */
export function useDeletions(interval: Interval | undefined): Deletions {
  const [deletions, setDeletions] = useState<Deletions>({ found: [] });
  const { key, range_end } = interval ? rangeFields(interval) : {};
  useEffect(() => {
    if (key === undefined) return;
    let abort = new AbortController();
    // A hidden page has no stream, because all tabs share six connections to the member.
    const connect = () => {
      abort.abort();
      if (document.hidden) return;
      abort = new AbortController();
      const { signal } = abort;
      search({ key, range_end }, "1", setDeletions, signal).catch((error) => {
        if (!signal.aborted) setDeletions(({ found }) => ({ found, error: toApiError(error) }));
      });
    };
    connect();
    document.addEventListener("visibilitychange", connect);
    return () => {
      document.removeEventListener("visibilitychange", connect);
      abort.abort();
    };
  }, [key, range_end]);
  return deletions;
}

/** The revision before this one. */
export function before(revision: Int64): Int64 {
  return String(BigInt(revision) - 1n);
}

async function search(
  range: object,
  from: Int64,
  onFound: (deletions: Deletions) => void,
  signal: AbortSignal,
): Promise<void> {
  const create_request = { ...range, start_revision: from, filters: ["NOPUT"], fragment: true };
  let found: KeyValue[] = [];
  let compacted: Int64 | undefined;
  for await (const response of stream<WatchResponse>("watch", [{ create_request }], signal)) {
    compacted = response.compact_revision;
    if (compacted) break;
    if (response.canceled)
      throw new ApiError(Code.Unavailable, response.cancel_reason ?? "canceled");
    if (!response.events) continue;
    found = [...response.events.map(({ kv }) => kv).reverse(), ...found].slice(0, DELETIONS_MAX);
    onFound({ found });
  }
  // The version before a deletion at the compacted revision is gone.
  if (compacted) return search(range, String(BigInt(compacted) + 1n), onFound, signal);
}
