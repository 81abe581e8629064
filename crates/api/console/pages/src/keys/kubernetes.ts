// Recognizes the objects of Kubernetes. The server decodes them.

/** Whether the value can be an object in protobuf, in JSON, or encrypted. */
export function isKubernetes(value: Uint8Array): boolean {
  const start = binary(value.subarray(0, 8));
  if (start.startsWith("k8s\0") || start === "k8s:enc:") return true;
  return start.startsWith("{") && binary(value).includes('"apiVersion"');
}

/**
 * Whether the value stays hidden until the user asks for it. The name of the key finds secrets in
 * any encoding and below any `--etcd-prefix`. The value finds copies with other names.
 */
export function isSecret({ key, value }: { key: Uint8Array; value: Uint8Array }): boolean {
  if (binary(key).includes("/secrets/")) return true;
  const text = binary(value);
  if (text.startsWith("k8s\0")) return text.slice(0, TYPE_BYTES).includes("\x12\x06Secret");
  return /"kind"\s*:\s*"Secret"|^kind: Secret\s*$/m.test(text);
}

/** The envelope begins with the API version and the kind. Those of a secret end before this. */
const TYPE_BYTES = 32;

const decoder = new TextDecoder("latin1");

/** One character for each byte. */
function binary(bytes: Uint8Array): string {
  return decoder.decode(bytes);
}
