// Which keys the user may read or write. The views ask only for those, so that no call is refused.

import type { KeyRange } from "../api/types";
import { compare, concat, fromBase64, prefixEnd, toBase64 } from "../bytes";

/** The keys from `start` up to, but without, `end`. */
export interface Interval {
  start: Uint8Array;
  end: Uint8Array | null;
}

export function ofKey(key: Uint8Array): Interval {
  return { start: key, end: concat(key, ZERO) };
}

export function ofPrefix(prefix: Uint8Array): Interval {
  const end = prefixEnd(prefix);
  return { start: prefix, end: compare(end, ZERO) === 0 ? null : end };
}

/** The parts of the interval that are in the ranges. */
export function clip(interval: Interval, ranges: readonly KeyRange[]): Interval[] {
  return ranges.flatMap((range) => {
    const from = fromBase64(range.start);
    const to = range.end === null ? null : fromBase64(range.end);
    const start = compare(from, interval.start) > 0 ? from : interval.start;
    const end = to && (!interval.end || compare(to, interval.end) < 0) ? to : interval.end;
    return end && compare(start, end) >= 0 ? [] : [{ start, end }];
  });
}

/** Whether each key of the interval is in the ranges, which must be sorted. */
export function covers(ranges: readonly KeyRange[], interval: Interval): boolean {
  let reached = interval.start;
  for (const { start, end } of clip(interval, ranges)) {
    if (compare(start, reached) > 0) return false;
    if (!end) return true;
    reached = end;
  }
  return interval.end !== null && compare(reached, interval.end) >= 0;
}

/** The fields of a request to etcd for the interval. */
export function rangeFields({ start, end }: Interval): { key: string; range_end?: string } {
  // etcd checks the permission for a single key in another way than that for a range.
  if (end && start.length > 0 && compare(end, concat(start, ZERO)) === 0) {
    return { key: toBase64(start) };
  }
  return { key: toBase64(start.length > 0 ? start : ZERO), range_end: toBase64(end ?? ZERO) };
}

const ZERO = Uint8Array.of(0);
