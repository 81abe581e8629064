// The ways to show a value. Each one gives plain text.

import { display, fromText, hexByte, toText } from "../bytes";
import { formatBytes } from "../ui";
import { parseJson, toJson, toYaml } from "./json";
import { isSecret } from "./kubernetes";
import type { Version } from "./kv";

export type Format = "kubernetes" | "json" | "yaml" | "text" | "hex";

export const FORMAT_NAMES: Record<Format, string> = {
  kubernetes: "Kubernetes",
  json: "JSON",
  yaml: "YAML",
  text: "Text",
  hex: "Hex",
};

export type Content = Pick<Version, "value" | "object">;

/** The formats that suit all of these values. The first one is the default. */
export function formatsOf(...contents: Content[]): [Format, ...Format[]] {
  if (contents.every(({ object }) => object?.yaml)) return ["kubernetes", "yaml", "text", "hex"];
  if (!contents.every(({ value }) => isText(value))) return ["hex", "text"];
  if (!contents.every(({ value }) => jsonOf(value))) return ["text", "hex"];
  const isObject = contents.every(({ object }) => object?.description);
  return isObject ? ["yaml", "json", "text", "hex"] : ["json", "yaml", "text", "hex"];
}

export function render({ value, object }: Content, format: Format): string {
  if (format === "hex") return hexDump(value);
  if (format === "kubernetes" && object?.yaml) return withoutManagedFields(object.yaml).trimEnd();
  if (format === "yaml" && object?.yaml) return object.yaml.trimEnd();
  const json = format === "text" ? undefined : jsonOf(value);
  const text = json ? (format === "json" ? toJson : toYaml)(json) : toText(value);
  if (text === undefined) return display(value);
  return text.replace(/(?![\n\t])[\p{Cc}\p{Cf}\p{Zl}\p{Zp}]/gu, (hidden) =>
    display(fromText(hidden)),
  );
}

/** The beginning of a value on one line. It never contains a secret. */
export function previewOf(key: Uint8Array, value: Uint8Array): string {
  if (isSecret({ key, value })) return "(secret)";
  if (!isText(value)) return `(${formatBytes(value.length)})`;
  const start = toText(value)?.slice(0, PREVIEW_LENGTH) ?? "";
  return display(fromText(start.replace(/\s+/g, " ")));
}

/** Whether the value is UTF-8 without control characters, other than white space. */
export function isText(value: Uint8Array): boolean {
  const text = toText(value);
  return text !== undefined && !/(?![\n\r\t])\p{Cc}/u.test(text);
}

/** The digits of the bytes, for an editor. `fromHex` reverses this. */
export function toHex(bytes: Uint8Array): string {
  return rows(bytes).map(digits).join("\n");
}

/** The result is `undefined` unless the text consists of pairs of digits and white space. */
export function fromHex(text: string): Uint8Array | undefined {
  const packed = text.replace(/\s/g, "");
  if (packed.length % 2 !== 0 || /[^0-9a-f]/i.test(packed)) return undefined;
  return Uint8Array.from(packed.match(/../g) ?? [], (pair) => Number.parseInt(pair, 16));
}

/** A value in an editor. A text area has no carriage returns, so `crlf` adds them. */
export interface Draft {
  encoding: "text" | "crlf" | "hex";
  text: string;
}

export function draftOf(value: Uint8Array): Draft {
  const text = isText(value) ? toText(value) : undefined;
  if (text !== undefined && !text.includes("\r")) return { encoding: "text", text };
  if (text === undefined || /\r(?!\n)|(?<!\r)\n/.test(text)) {
    return { encoding: "hex", text: toHex(value) };
  }
  return { encoding: "crlf", text: text.replaceAll("\r\n", "\n") };
}

export function bytesOf({ encoding, text }: Draft): Uint8Array | undefined {
  if (encoding === "hex") return fromHex(text);
  return fromText(encoding === "crlf" ? text.replaceAll("\n", "\r\n") : text);
}

/** More than a column of a table can show. */
const PREVIEW_LENGTH = 120;

const ROW_BYTES = 16;

/** Like kubectl, this omits the field `metadata.managedFields`. It is often most of an object. */
function withoutManagedFields(yaml: string): string {
  const field = /^(metadata:\n(?: .*\n|\n)*?) {2}managedFields:\n(?: {2}[- ] .*\n)+/m;
  return yaml.replace(field, "$1  # The format YAML shows managedFields.\n");
}

function jsonOf(value: Uint8Array) {
  return parseJson(toText(value) ?? "");
}

function hexDump(bytes: Uint8Array): string {
  const lines = rows(bytes).map((row, index) => {
    const offset = (index * ROW_BYTES).toString(16).padStart(6, "0");
    const characters = String.fromCharCode(...row).replace(/[^ -~]/g, "·");
    return `${offset}  ${digits(row).padEnd(3 * ROW_BYTES)} ${characters}`;
  });
  return lines.join("\n");
}

function rows(bytes: Uint8Array): Uint8Array[] {
  return Array.from({ length: Math.ceil(bytes.length / ROW_BYTES) }, (_, index) =>
    bytes.subarray(index * ROW_BYTES, (index + 1) * ROW_BYTES),
  );
}

function digits(row: Uint8Array): string {
  return Array.from(row, hexByte).join(" ");
}
