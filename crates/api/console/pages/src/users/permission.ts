// Converts between the ranges of etcd's permissions and the forms in which `etcdctl` takes them.

import { display, equal, fromBase64, prefixEnd, prefixRange, toBase64 } from "../bytes";
import { type Arguments, operands } from "../ui";

export type Access = "READ" | "WRITE" | "READWRITE";

/** As in the API, which omits `READ`. */
export interface Permission {
  permType?: Access;
  key?: string;
  range_end?: string;
}

export interface Keys {
  kind: "prefix" | "key" | "range" | "from-key";
  key: Uint8Array;
  /** Only a `range` uses it. */
  end: Uint8Array;
}

export const ACCESS_NAMES: Record<Access, string> = {
  READ: "read",
  WRITE: "write",
  READWRITE: "read and write",
};

/** As a key, this is the first one. As an end, it means that the range has no end. */
const ZERO = Uint8Array.of(0);

export function keysOf(permission: Permission): Keys {
  const key = fromBase64(permission.key);
  const end = fromBase64(permission.range_end);
  if (end.length === 0) return { kind: "key", key, end };
  if (!equal(end, ZERO)) return { kind: equal(end, prefixEnd(key)) ? "prefix" : "range", key, end };
  const all = key.length === 0 || equal(key, ZERO);
  return all ? { kind: "prefix", key: new Uint8Array(), end } : { kind: "from-key", key, end };
}

export function rangeOf({ kind, key, end }: Keys): Permission {
  if (kind === "prefix") return prefixRange(key);
  if (kind === "key") return { key: toBase64(key) };
  return { key: toBase64(key), range_end: toBase64(kind === "range" ? end : ZERO) };
}

export function describe({ kind, key, end }: Keys): string {
  if (kind === "prefix") return key.length === 0 ? "all keys" : `prefix ${display(key)}`;
  if (kind === "key") return `key ${display(key)}`;
  return `from ${display(key)}${kind === "range" ? ` until before ${display(end)}` : ""}`;
}

/** The arguments of a command for these keys. `before` are the operands that precede them. */
export function keyArguments({ kind, key, end }: Keys, ...before: string[]): Arguments {
  if (kind === "range") return operands(...before, key, end);
  return [kind !== "key" && `--${kind}`, ...operands(...before, key)];
}
