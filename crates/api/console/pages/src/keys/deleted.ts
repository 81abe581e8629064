// Finds the last version of a key that does not exist any more.

import { useEffect, useState } from "preact/hooks";
import { type ApiError, stream, toApiError } from "../api/client";
import type { Int64 } from "../api/types";
import { fromDisplay, toBase64 } from "../bytes";
import { read, type Version } from "./kv";
import type { WatchResponse } from "./watch";

/** Searches the history while `name` is given. Only a watch reports when a key was deleted. */
export function useLastVersion(name: string | undefined): { last?: Version; error?: ApiError } {
  const [found, setFound] = useState<{ last?: Version; error?: ApiError }>({});
  useEffect(() => {
    if (name === undefined) return;
    const abort = new AbortController();
    search(fromDisplay(name), "1", (last) => setFound({ last }), abort.signal).catch((error) => {
      if (!abort.signal.aborted) setFound({ error: toApiError(error) });
    });
    return () => abort.abort();
  }, [name]);
  return found;
}

async function search(
  key: Uint8Array,
  from: Int64,
  onFound: (version: Version) => void,
  signal: AbortSignal,
): Promise<void> {
  const create_request = { key: toBase64(key), start_revision: from, filters: ["NOPUT"] };
  for await (const response of stream<WatchResponse>("watch", [{ create_request }], signal)) {
    const { compact_revision: compacted, events = [] } = response;
    // The version before a deletion at the compacted revision is gone.
    if (compacted) return search(key, String(BigInt(compacted) + 1n), onFound, signal);
    const deleted = events.at(-1)?.kv.mod_revision;
    const version = deleted && (await read(key, String(BigInt(deleted) - 1n), signal));
    if (version) onFound(version);
  }
}
