// Finds leases, and through them the queues of locks and elections.

import { etcd, toApiError } from "../api/client";
import type { Base64, Int64, KeyRange } from "../api/types";
import { compare, concat, display, fromBase64, fromText, prefixRange } from "../bytes";
import type { KeyValue, RangeResponse } from "../keys/kv";
import { SEPARATOR } from "../keys/place";
import { clip, covers, ofPrefix, rangeFields } from "../keys/ranges";
import { formatId } from "../ui";

export interface Lease {
  id: Int64;
  /** In seconds. */
  remaining: number;
  granted: number;
  /** `undefined` if the user may not read all of them. */
  keys: Base64[] | undefined;
}

export interface LeaseList {
  ids: Int64[];
  /** Whether the user has more keys than were searched for leases. */
  isPartial: boolean;
  /** The number of IDs or keys that were read for this list. */
  cost: number;
}

/** The pause after a small answer. */
const PAUSE_MS = 5000;

/** An open page reads at most 50 IDs or keys a second. One lease of Kubernetes can have 1,000. */
const PAUSE_PER_ENTRY_MS = 20;

/** The pause before a load is repeated that has read `cost` IDs and keys. */
export function pauseAfter(answer: { cost: number } | undefined): number {
  return Math.max(PAUSE_MS, (answer?.cost ?? 0) * PAUSE_PER_ENTRY_MS);
}

export function countKeys(leases: Lease[]): number {
  return leases.reduce((sum, { keys }) => sum + (keys?.length ?? 0), 0);
}

/** The IDs of all leases. A user who may not read all keys gets those of the readable keys. */
export async function listLeases(readable: KeyRange[], signal: AbortSignal): Promise<LeaseList> {
  const sorted = (ids: Iterable<Int64>) => [...ids].sort((a, b) => Number(BigInt(a) - BigInt(b)));
  const everything = ofPrefix(new Uint8Array());
  if (covers(readable, everything)) {
    const { leases = [] } = await etcd<{ leases?: { ID: Int64 }[] }>("lease/leases", {}, signal);
    return { ids: sorted(leases.map((lease) => lease.ID)), isPartial: false, cost: leases.length };
  }
  const ids = new Set<Int64>();
  let limit = SEARCHED_KEYS_MAX;
  const found = (isPartial: boolean) => ({
    ids: sorted(ids),
    isPartial,
    cost: SEARCHED_KEYS_MAX - limit,
  });
  for (const interval of clip(everything, readable)) {
    if (limit === 0) return found(true);
    // Only this target keeps the leases of keys without values. Without an order, it reads no more.
    const request = { ...rangeFields(interval), keys_only: true, sort_target: "VALUE", limit };
    const { kvs = [], more } = await etcd<RangeResponse>("kv/range", request, signal);
    for (const { lease } of kvs) if (lease) ids.add(lease);
    limit -= kvs.length;
    if (more) return found(true);
  }
  return found(false);
}

/** Leases that have ended are left out. */
export async function readLeases(ids: Int64[], signal: AbortSignal): Promise<Lease[]> {
  type Answer = { TTL?: Int64; grantedTTL?: Int64; keys?: Base64[] };
  const leases = await inParallel(ids, async (id) => {
    const ask = (keys: boolean) => etcd<Answer>("lease/timetolive", { ID: id, keys }, signal);
    const complete = await ask(true).catch((error) => {
      if (!toApiError(error).denied) throw error;
    });
    const { TTL, grantedTTL } = complete ?? (await ask(false));
    const keys = complete ? (complete.keys ?? []) : undefined;
    return { id, remaining: Number(TTL ?? 0), granted: Number(grantedTTL ?? 0), keys };
  });
  return leases.filter((lease) => lease.granted > 0);
}

/** The sessions that compete for a lock or an election. */
export interface Queue {
  name: Uint8Array;
  /** The oldest keys. The first one holds the lock or leads. */
  sessions: KeyValue[];
  count: number;
}

/** The names of the queues with keys of these leases. A session's key is `NAME/LEASE`. */
export function queueNames(leases: Lease[]): Uint8Array[] {
  const names = new Map<string, Uint8Array>();
  for (const { id, keys = [] } of leases) {
    const suffix = fromText(`/${formatId(id)}`);
    for (const key of keys.map(fromBase64)) {
      if (compare(key.subarray(-suffix.length), suffix) !== 0) continue;
      const name = key.subarray(0, -suffix.length);
      names.set(display(name), name);
    }
  }
  return [...names.values()].sort(compare);
}

/** Queues that are empty, or that the user may not read completely, are left out. */
export async function readQueues(
  names: Uint8Array[],
  readable: KeyRange[],
  signal: AbortSignal,
): Promise<Queue[]> {
  const queues = await inParallel(names, async (name) => {
    const prefix = concat(name, Uint8Array.of(SEPARATOR));
    if (!covers(readable, ofPrefix(prefix))) return [];
    const range = (options: object) =>
      etcd<RangeResponse>("kv/range", { ...prefixRange(prefix), ...options }, signal);
    const count = Number((await range({ count_only: true })).count ?? 0);
    if (count > SEARCHED_KEYS_MAX) return [{ name, sessions: [], count }];
    const oldest = await range({
      sort_target: "CREATE",
      sort_order: "ASCEND",
      limit: SESSIONS_MAX,
    });
    return oldest.kvs ? [{ name, sessions: oldest.kvs, count: Number(oldest.count) }] : [];
  });
  return queues.flat();
}

/** The most keys that a member reads for one search, or sorts for one queue. */
export const SEARCHED_KEYS_MAX = 10_000;

/** The sessions of a queue that are shown. Others are only counted. */
const SESSIONS_MAX = 20;

/** Half of the browser's connections, so that the other calls of the page do not wait. */
const CALLS_AT_ONCE = 3;

async function inParallel<T, R>(inputs: T[], work: (input: T) => Promise<R>): Promise<R[]> {
  const results: R[] = [];
  for (let at = 0; at < inputs.length; at += CALLS_AT_ONCE) {
    results.push(...(await Promise.all(inputs.slice(at, at + CALLS_AT_ONCE).map(work))));
  }
  return results;
}
