// Numbers and times for the screen. The API sends 64-bit numbers as strings, and omits zeros.

export type Numeric = number | bigint | string | undefined;

/** `1,234,567` */
export function formatCount(count: Numeric): string {
  const exact = typeof count === "number" ? Math.round(count) : BigInt(count ?? 0);
  return exact.toLocaleString("en-US");
}

/** `1 key`, `2 keys` */
export function plural(count: Numeric, noun: string): string {
  return `${formatCount(count)} ${noun}${Number(count) === 1 ? "" : "s"}`;
}

/** `1.23k`, `45.6M` */
export function formatShort(value: Numeric): string {
  return scaled(Number(value ?? 0), 1000, ["", "k", "M", "G"]);
}

/** `1.5 MB`, in the decimal units of `etcdctl` and of the server's messages. */
export function formatBytes(bytes: Numeric): string {
  return scaled(Number(bytes ?? 0), 1000, [" B", " kB", " MB", " GB", " TB"]);
}

/** `0.25 ms`, `12 s`, `3 min`, `5 h`, `40 d` */
export function formatSeconds(value: Numeric): string {
  const seconds = Number(value ?? 0);
  if (seconds === 0) return "0 s";
  if (seconds < 1) return `${rounded(seconds * 1000)} ms`;
  if (seconds < 120) return `${rounded(seconds)} s`;
  if (seconds < 2 * 3600) return `${Math.round(seconds / 60)} min`;
  if (seconds < 2 * 86400) return `${Math.round(seconds / 3600)} h`;
  return `${Math.round(seconds / 86400)} d`;
}

/** The local time of day, for a value of `Date.now`. */
export function formatTime(epochMs: number): string {
  return new Date(epochMs).toLocaleTimeString("en-GB");
}

/** `2026-01-31 15:04:05 +01:00`, in the browser's time zone. `etcdctl --time` accepts this form. */
export function formatDateTime(epochMs: number): string {
  const offsetMs = -new Date(epochMs).getTimezoneOffset() * 60_000;
  const local = new Date(epochMs + offsetMs).toISOString().slice(0, 19).replace("T", " ");
  const offset = new Date(Math.abs(offsetMs)).toISOString().slice(11, 16);
  return `${local} ${offsetMs < 0 ? "-" : "+"}${offset}`;
}

/** The decimal ID of a member or a lease, in hexadecimal as `etcdctl` writes it. */
export function formatId(id: string | bigint | undefined): string {
  return BigInt(id ?? 0).toString(16);
}

function scaled(value: number, step: number, units: string[]): string {
  let unit = 0;
  while (value / step ** unit >= step && unit < units.length - 1) unit++;
  return `${rounded(value / step ** unit)}${units[unit]}`;
}

function rounded(value: number): number {
  return Number(value.toFixed(value >= 100 ? 0 : value >= 10 ? 1 : 2));
}

/** As in `etcdctl du`, a tilde marks an estimate. */
export function formatSize(size: { bytes: number; estimated?: boolean }): string {
  return `${size.estimated ? "~" : ""}${formatBytes(size.bytes)}`;
}
