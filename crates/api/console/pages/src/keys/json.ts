// Shows JSON with indentation, or as YAML. All literals and the order of fields stay as they are.
// `JSON.parse` would round large numbers, sort numeric names and drop repeated ones.

/** A literal as it is written, a list, or an object. */
export type Json = string | Json[] | { fields: [name: string, value: Json][] };

/** Deeper documents are shown as text, because their indentation grows with the square. */
const DEPTH_MAX = 64;

/** The document, or `undefined` if the text is not an object or a list in JSON. */
export function parseJson(text: string): Json | undefined {
  if (!/^\s*[[{]/.test(text)) return undefined;
  const token = /"[^"\\]*(?:\\.[^"\\]*)*"|[[\]{}]|[^\s,:[\]{}"]+/gs;
  const next = () => token.exec(text)?.[0] ?? "";
  const value = (first: string, depth: number): Json => {
    if (depth > DEPTH_MAX) throw new RangeError("the document is too deep");
    if (first === "[") {
      const items: Json[] = [];
      for (let item = next(); item !== "]"; item = next()) items.push(value(item, depth + 1));
      return items.length > 0 ? items : "[]";
    }
    if (first !== "{") return first;
    const fields: [string, Json][] = [];
    for (let name = next(); name !== "}"; name = next()) {
      fields.push([name, value(next(), depth + 1)]);
    }
    return fields.length > 0 ? { fields } : "{}";
  };
  try {
    // This checks the syntax, so that `value` can skip commas and colons.
    JSON.parse(text);
    return value(next(), 0);
  } catch {
    return undefined;
  }
}

export function toJson(json: Json, indent = ""): string {
  if (typeof json === "string") return json;
  const inner = `${indent}  `;
  const [open, close, lines] = Array.isArray(json)
    ? ["[", "]", json.map((item) => toJson(item, inner))]
    : ["{", "}", json.fields.map(([name, value]) => `${name}: ${toJson(value, inner)}`)];
  return `${open}\n${inner}${lines.join(`,\n${inner}`)}\n${indent}${close}`;
}

/** YAML with the indentation of `kubectl`. The first line is not indented. */
export function toYaml(json: Json, indent = ""): string {
  if (typeof json === "string") return scalar(json);
  const inner = `${indent}  `;
  if (Array.isArray(json))
    return json.map((item) => `- ${toYaml(item, inner)}`).join(`\n${indent}`);
  const lines = json.fields.map(([name, value]) => {
    if (typeof value === "string") return `${scalar(name)}: ${scalar(value)}`;
    const below = Array.isArray(value) ? indent : inner;
    return `${scalar(name)}:\n${below}${toYaml(value, below)}`;
  });
  return lines.join(`\n${indent}`);
}

/** Each literal of JSON is valid in YAML. A string loses its quotes if that keeps its meaning. */
function scalar(literal: string): string {
  const plain = /^"([a-z/][\w./:@=+-]*)"$/i.exec(literal)?.[1];
  const isAmbiguous = !plain || /^(true|false|null|yes|no|on|off|y|n)$|:$/i.test(plain);
  return isAmbiguous ? literal : plain;
}
