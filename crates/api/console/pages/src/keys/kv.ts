// Reads keys, and changes them by compare-and-swap.

import { call, etcd } from "../api/client";
import type { Base64, Int64, KubernetesObject } from "../api/types";
import { display, fromBase64, prefixRange, toBase64 } from "../bytes";
import { isKubernetes } from "./kubernetes";

/** `mvccpb.KeyValue` in the JSON of the gateway. */
export interface KeyValue {
  key: Base64;
  value?: Base64;
  create_revision?: Int64;
  mod_revision: Int64;
  version?: Int64;
  lease?: Int64;
}

export interface RangeResponse {
  header: { revision: Int64 };
  kvs?: KeyValue[];
  more?: boolean;
  count?: Int64;
}

/** One version of a key. */
export interface Version {
  key: Uint8Array;
  value: Uint8Array;
  created: Int64;
  modified: Int64;
  version: Int64;
  lease: Int64 | undefined;
  object?: KubernetesObject;
}

/** Reads a key, by default at the newest revision. The result is `null` if it does not exist. */
export async function read(
  key: Uint8Array,
  revision?: Int64,
  signal?: AbortSignal,
): Promise<Version | null> {
  const request = { key: toBase64(key), revision };
  const { header, kvs } = await etcd<RangeResponse>("kv/range", request, signal);
  const kv = kvs?.[0];
  if (!kv) return null;
  const value = fromBase64(kv.value);
  // The revision that wrote the value can be compacted, so the object is read at that of the range.
  const object = isKubernetes(value)
    ? await call("object", { key: kv.key, revision: revision ?? header.revision }, signal)
    : undefined;
  const [created, version] = [kv.create_revision ?? "0", kv.version ?? "0"];
  return { key, value, created, modified: kv.mod_revision, version, lease: kv.lease, object };
}

/** A put, or without a value a deletion, that happens only if the key is still as expected. */
export interface Swap {
  key: Uint8Array;
  expected: Version | null;
  value?: Uint8Array;
}

/** Returns whether the key was as expected. A put keeps the key's lease. */
export function swap({ key: bytes, expected, value }: Swap): Promise<boolean> {
  const key = toBase64(bytes);
  const comparison = {
    key,
    target: "MOD",
    result: "EQUAL",
    mod_revision: expected?.modified ?? "0",
  };
  const operation = value
    ? { request_put: { key, value: toBase64(value), ignore_lease: expected?.lease !== undefined } }
    : { request_delete_range: { key } };
  return transact(comparison, operation);
}

/** The standard input with which `etcdctl txn` does the same as `swap`. */
export function swapScript({ key, expected, value }: Swap): string {
  const word = (bytes: Uint8Array) => `"${display(bytes).replaceAll('"', '\\"')}"`;
  const put = expected?.lease === undefined ? "put" : "put --ignore-lease";
  const operation = value ? `${put} -- ${word(key)} ${word(value)}` : `del -- ${word(key)}`;
  return `mod(${word(key)}) = "${expected?.modified ?? 0}"\n\n${operation}\n\n`;
}

export async function countPrefix(
  prefix: Uint8Array,
  signal: AbortSignal,
): Promise<{ keys: number; revision: Int64 }> {
  const request = { ...prefixRange(prefix), count_only: true };
  const { header, count } = await etcd<RangeResponse>("kv/range", request, signal);
  return { keys: Number(count ?? 0), revision: header.revision };
}

/** Deletes a prefix, unless one of its keys was written after the revision. Returns null then. */
export async function deleteUnchanged(
  prefix: Uint8Array,
  revision: Int64,
): Promise<Deletion | null> {
  const range = prefixRange(prefix);
  const mod_revision = String(BigInt(revision) + 1n);
  const comparison = { ...range, target: "MOD", result: "LESS", mod_revision };
  const request = { compare: [comparison], success: [{ request_delete_range: range }] };
  type Response = { succeeded?: boolean; responses: [{ response_delete_range: Deletion }] };
  const response = await etcd<Response>("kv/txn", request);
  return response.succeeded ? response.responses[0].response_delete_range : null;
}

/** The response to the deletion of a range. */
export interface Deletion {
  header: { revision: Int64 };
  deleted?: Int64;
}

async function transact(comparison: object, operation: object): Promise<boolean> {
  const request = { compare: [comparison], success: [operation] };
  return (await etcd<{ succeeded?: boolean }>("kv/txn", request)).succeeded === true;
}
