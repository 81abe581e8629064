// The keys whose names contain a text. They are shown if no key begins with it.

import { etcd } from "../api/client";
import type { KeyRange } from "../api/types";
import { display, fromBase64 } from "../bytes";
import { useLoad } from "../hooks";
import { useInfo } from "../session";
import { Empty, formatCount, Loaded } from "../ui";
import type { RangeResponse } from "./kv";
import { usePlace } from "./place";
import { clip, ofPrefix, rangeFields } from "./ranges";

/** A member cannot search, so the page reads the names. This many have some megabytes. */
const READ_KEYS_MAX = 50_000;

/** More would not fit on the screen. */
const MATCHES_MAX = 100;

export function Matches({ text }: { text: string }) {
  const { readable } = useInfo();
  const place = usePlace();
  const load = useLoad((signal) => find(text, readable, signal), [text, readable]);
  return (
    <Loaded load={load}>
      {({ names, isPartial }) => (
        <nav class="stack padded" aria-label="Matches">
          <Empty>
            No key has this prefix. {formatCount(names.length)}
            {isPartial && ` of the first ${formatCount(READ_KEYS_MAX)}`} keys contain it.
          </Empty>
          {names.slice(0, MATCHES_MAX).map((key) => (
            <a key={key} class="mono wrap" href={place.select({ key })}>
              {key}
            </a>
          ))}
        </nav>
      )}
    </Loaded>
  );
}

async function find(text: string, readable: KeyRange[], signal: AbortSignal) {
  const names: string[] = [];
  let limit = READ_KEYS_MAX;
  for (const interval of clip(ofPrefix(new Uint8Array()), readable)) {
    const request = { ...rangeFields(interval), keys_only: true, limit };
    const { kvs = [], more } = await etcd<RangeResponse>("kv/range", request, signal);
    const read = kvs.map(({ key }) => display(fromBase64(key)));
    names.push(...read.filter((name) => name.toLowerCase().includes(text.toLowerCase())));
    limit -= kvs.length;
    if (more || limit === 0) return { names, isPartial: true };
  }
  return { names, isPartial: false };
}
