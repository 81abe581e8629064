// Calls to the server that serves these pages. types.ts describes the protocol.

import type { Calls, Failure } from "./types";

/** The codes of gRPC that the pages distinguish. */
export const Code = {
  Unknown: 2,
  DeadlineExceeded: 4,
  NotFound: 5,
  PermissionDenied: 7,
  OutOfRange: 11,
  Unimplemented: 12,
  Unavailable: 14,
  Unauthenticated: 16,
} as const;

export class ApiError extends Error {
  constructor(
    readonly code: number,
    message: string,
  ) {
    super(message);
  }

  get denied(): boolean {
    return this.code === Code.PermissionDenied;
  }

  /** Whether a later attempt may succeed. A change with this error may have been applied. */
  get unavailable(): boolean {
    return this.code === Code.Unavailable || this.code === Code.DeadlineExceeded;
  }
}

export function toApiError(error: unknown): ApiError {
  if (error instanceof ApiError) return error;
  return new ApiError(Code.Unknown, error instanceof Error ? error.message : String(error));
}

/** Makes one of the console's own calls. */
export function call<Name extends keyof Calls>(
  name: Name,
  request: Calls[Name][0],
  signal?: AbortSignal,
): Promise<Calls[Name][1]> {
  return unary(name, request, signal);
}

/** Makes one of etcd's calls, such as `kv/range`. The answer omits fields with default values. */
export function etcd<T = unknown>(path: string, request: object, signal?: AbortSignal): Promise<T> {
  return unary<T>(`v3/${path}`, request, signal).finally(() => {
    if (path.startsWith("auth/") && !/\/(get|list)$/.test(path)) authChanges += 1;
  });
}

/** How often this page has logged in, or has tried to change users or roles. */
export let authChanges = 0;

/**
 * The messages of one of etcd's streams, such as `watch`. An array is sent as several requests. The
 * signal ends the stream with an error.
 */
export async function* stream<T>(
  path: string,
  request: object,
  signal: AbortSignal,
): AsyncGenerator<T> {
  const { body } = await post(`v3/${path}`, request, signal);
  if (!body) return;
  const reader = body.pipeThrough(new TextDecoderStream()).getReader();
  try {
    for (let unfinished = ""; ;) {
      const { done, value } = await reader.read().catch(unreachable);
      if (done) return;
      const lines = value.split("\n");
      lines[0] = unfinished + lines[0];
      unfinished = lines.pop() ?? "";
      for (const line of lines) {
        const { result, error } = JSON.parse(line) as { result: T; error?: Failure };
        if (error) throw new ApiError(error.code, error.message);
        yield result;
      }
    }
  } finally {
    // This frees the connection. It fails only if the stream has failed, which is reported above.
    reader.cancel().catch(() => undefined);
  }
}

/** The bytes of a snapshot file. `onProgress` receives how many have arrived. */
export async function snapshot(
  onProgress: (bytes: number) => void,
  signal: AbortSignal,
): Promise<Blob> {
  const { body } = await post("snapshot", {}, signal);
  let bytes = 0;
  const counter = new TransformStream<Uint8Array, Uint8Array>({
    transform(chunk, output) {
      bytes += chunk.length;
      onProgress(bytes);
      output.enqueue(chunk);
    },
  });
  return new Response(body?.pipeThrough(counter)).blob().catch(unreachable);
}

/** A signal that also ends a call after this time. */
export function within(timeoutMs: number, signal?: AbortSignal): AbortSignal {
  const timeout = AbortSignal.timeout(timeoutMs);
  return signal ? AbortSignal.any([signal, timeout]) : timeout;
}

/** The user who has logged in on this page. */
export function loginName(): string | undefined {
  return sessionStorage.getItem("user") ?? undefined;
}

export async function logIn(name: string, password: string): Promise<void> {
  const { token } = await etcd<{ token: string }>(AUTHENTICATE, { name, password });
  sessionStorage.setItem("user", name);
  sessionStorage.setItem("token", token);
  credentials = { name, password };
}

export function logOut(): void {
  sessionStorage.removeItem("user");
  sessionStorage.removeItem("token");
  credentials = undefined;
}

/** Replaces an expired token. Returns false if the user has to enter the password again. */
export function renewLogin(): Promise<boolean> {
  const renew = async () => {
    if (!credentials) return false;
    try {
      await logIn(credentials.name, credentials.password);
      return true;
    } catch (error) {
      if (toApiError(error).unavailable) throw error;
      credentials = undefined;
      return false;
    }
  };
  renewal ??= renew().finally(() => {
    renewal = undefined;
  });
  return renewal;
}

/** Moves the secret of `etcdctl console` out of the URL, so that a shared link does not have it. */
export function adoptSecret(): void {
  const secret = /^#secret=(\w+)$/.exec(location.hash)?.[1];
  if (secret === undefined) return;
  sessionStorage.setItem("secret", secret);
  history.replaceState(null, "", "#/");
}

const AUTHENTICATE = "auth/authenticate";

/** A call ends after this time. The slowest one, `doctor`, hashes the keys of all members. */
const TIMEOUT_MS = 60_000;

/**
 * Tokens expire after minutes, and signed ones with each change of a role. Like etcd's clients, the
 * page keeps the password in order to renew them. It is only in memory, and a reload forgets it.
 */
let credentials: { name: string; password: string } | undefined;
let renewal: Promise<boolean> | undefined;

async function unary<T>(path: string, request: object, signal?: AbortSignal): Promise<T> {
  const response = await post(path, request, within(TIMEOUT_MS, signal));
  return JSON.parse(await response.text().catch(unreachable));
}

async function post(path: string, request: object, signal: AbortSignal): Promise<Response> {
  const isLogin = path === `v3/${AUTHENTICATE}`;
  for (let mayRenew = !isLogin; ; mayRenew = false) {
    const token = isLogin ? null : sessionStorage.getItem("token");
    const response = await fetch(`api/${path}`, {
      method: "POST",
      headers: {
        "Content-Type": "application/json",
        "X-Console": sessionStorage.getItem("secret") ?? "1",
        ...(token ? { Authorization: token } : {}),
      },
      body: [request]
        .flat()
        .map((message) => JSON.stringify(message))
        .join("\n"),
      signal,
    }).catch(unreachable);
    if (response.ok) return response;
    const error = await failure(response);
    // A call with an expired token has had no effect, so it can be sent again.
    const expired =
      error.code === Code.Unauthenticated ||
      error.message === "etcdserver: revision of auth store is old";
    if (!(expired && mayRenew && (await renewLogin()))) throw error;
  }
}

async function failure(response: Response): Promise<ApiError> {
  const text = await response.text().catch(unreachable);
  try {
    const body = JSON.parse(text);
    const { code, message }: Failure = body.error ?? body;
    if (typeof code === "number") return new ApiError(code, message);
  } catch {
    // A proxy or the check of the host has answered with plain text.
  }
  const code = response.status >= 500 ? Code.Unavailable : Code.Unknown;
  return new ApiError(code, `HTTP ${response.status}: ${text.slice(0, 200)}`);
}

function unreachable(cause: unknown): never {
  if (cause instanceof DOMException && cause.name === "TimeoutError") {
    throw new ApiError(Code.DeadlineExceeded, `${location.host} has not answered in time`);
  }
  throw new ApiError(Code.Unavailable, `${location.host} is unreachable`);
}
