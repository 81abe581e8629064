// Keys and values are bytes. This module converts them for the API, the screen and the shell.

const encoder = new TextEncoder();
const decoder = new TextDecoder("utf-8", { fatal: true, ignoreBOM: true });

/** Characters that are invisible, or that change how the text around them looks. */
const INVISIBLE = /[\p{Cc}\p{Cf}\p{Zl}\p{Zp}]/u;

export function fromText(text: string): Uint8Array {
  return encoder.encode(text);
}

/** The bytes as text, or `undefined` if they are not UTF-8. */
export function toText(bytes: Uint8Array): string | undefined {
  try {
    return decoder.decode(bytes);
  } catch {
    return undefined;
  }
}

/** The API omits empty fields, so `undefined` gives no bytes. */
export function fromBase64(text: string | undefined): Uint8Array {
  const binary = atob(text ?? "");
  const bytes = new Uint8Array(binary.length);
  for (let at = 0; at < binary.length; at++) bytes[at] = binary.charCodeAt(at);
  return bytes;
}

export function toBase64(bytes: Uint8Array): string {
  let binary = "";
  for (const byte of bytes) binary += String.fromCharCode(byte);
  return btoa(binary);
}

export function hexByte(byte: number): string {
  return byte.toString(16).padStart(2, "0");
}

/**
 * The bytes as one line, for the screen, an input or a URL. Invisible characters and bytes that are
 * not UTF-8 become `\xNN`, and a backslash is doubled. `fromDisplay` reverses this.
 */
export function display(bytes: Uint8Array): string {
  let shown = "";
  for (let at = 0; at < bytes.length;) {
    const first = bytes[at] ?? 0;
    const length = first >= 0xf0 ? 4 : first >= 0xe0 ? 3 : first >= 0xc0 ? 2 : 1;
    const character =
      first < 0x80 ? String.fromCharCode(first) : toText(bytes.subarray(at, at + length));
    if (character === undefined || INVISIBLE.test(character)) {
      shown += `\\x${hexByte(first)}`;
      at += 1;
    } else {
      shown += character === "\\" ? "\\\\" : character;
      at += length;
    }
  }
  return shown;
}

/** The bytes of a line from `display` or from the user. Other backslashes stand for themselves. */
export function fromDisplay(text: string): Uint8Array {
  const pieces = text.split(/(\\\\|\\x[0-9a-fA-F]{2})/).map((piece, index) => {
    if (index % 2 === 0) return fromText(piece);
    return Uint8Array.of(piece === "\\\\" ? 0x5c : Number.parseInt(piece.slice(2), 16));
  });
  return concat(...pieces);
}

export function concat(...pieces: Uint8Array[]): Uint8Array {
  const whole = new Uint8Array(pieces.reduce((sum, piece) => sum + piece.length, 0));
  let at = 0;
  for (const piece of pieces) {
    whole.set(piece, at);
    at += piece.length;
  }
  return whole;
}

/** Compares in the order of etcd's keys. */
export function compare(left: Uint8Array, right: Uint8Array): number {
  for (let at = 0; at < Math.min(left.length, right.length); at++) {
    const difference = (left[at] ?? 0) - (right[at] ?? 0);
    if (difference !== 0) return difference;
  }
  return left.length - right.length;
}

export function equal(left: Uint8Array, right: Uint8Array): boolean {
  return compare(left, right) === 0;
}

export function startsWith(bytes: Uint8Array, prefix: Uint8Array): boolean {
  return equal(bytes.subarray(0, prefix.length), prefix);
}

/** The `range_end` of a prefix. A single zero byte means that the range has no end. */
export function prefixEnd(prefix: Uint8Array): Uint8Array {
  const last = prefix.findLastIndex((byte) => byte < 0xff);
  if (last < 0) return Uint8Array.of(0);
  return concat(prefix.subarray(0, last), Uint8Array.of((prefix[last] ?? 0) + 1));
}

/** The fields of a request for all keys with this prefix. The prefix can be empty. */
export function prefixRange(prefix: Uint8Array): { key: string; range_end: string } {
  const key = prefix.length > 0 ? prefix : Uint8Array.of(0);
  return { key: toBase64(key), range_end: toBase64(prefixEnd(prefix)) };
}

/** One word for bash or zsh. No shell can pass a zero byte in an argument. */
export function quote(word: string | Uint8Array): string {
  const bytes = typeof word === "string" ? fromText(word) : word;
  const text = toText(bytes);
  if (text === undefined || INVISIBLE.test(text)) {
    return `$'${display(bytes).replaceAll("'", "\\'")}'`;
  }
  return /^[\w@%+:,./-][\w@%+=:,./-]*$/.test(text) ? text : `'${text.replaceAll("'", "'\\''")}'`;
}
