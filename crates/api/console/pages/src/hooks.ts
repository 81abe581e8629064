// Hooks of all views: data, actions, the time, and the size of an element.

import type { RefObject } from "preact";
import { useCallback, useEffect, useLayoutEffect, useMemo, useRef, useState } from "preact/hooks";
import { type ApiError, toApiError } from "./api/client";

export interface Load<T> {
  /** The last answer. It stays if a later attempt fails. */
  data: T | undefined;
  /** Why the last attempt failed. */
  error: ApiError | undefined;
  /** Whether an attempt is running that is not merely periodic. */
  loading: boolean;
  /** Whether there is data, but the last attempt to renew it failed. */
  stale: boolean;
  /** When the data arrived, as by `Date.now`. */
  loadedAt: number | undefined;
  reload: () => void;
}

interface Outcome<T> {
  /** Identifies the inputs that this outcome belongs to. */
  inputs: object;
  attempt: number;
  data?: T;
  error?: ApiError;
  loadedAt?: number;
}

/** After this time, a call is repeated whose member was unavailable. It is about one election. */
const RETRY_MS = 2000;

/**
 * Calls `load` at first and whenever one of `inputs` changes. Data of earlier inputs is never
 * returned. Inputs are compared by identity, so pass bytes as text. With `everyMs`, the call is
 * repeated while the page is visible. A function that chooses the pause must keep its identity.
 */
export function useLoad<T>(
  load: (signal: AbortSignal) => Promise<T>,
  inputs: readonly unknown[],
  everyMs?: number | ((data: T | undefined) => number),
): Load<T> {
  const identity = useMemo(() => ({}), inputs);
  const latest = useRef(load);
  latest.current = load;
  const [attempt, setAttempt] = useState(0);
  const [outcome, setOutcome] = useState<Outcome<T>>();

  useEffect(() => {
    const abort = new AbortController();
    let timer: number | undefined;
    const repeat = (delayMs: number) => {
      timer = setTimeout(() => (document.hidden ? repeat(delayMs) : run()), delayMs);
    };
    const run = async () => {
      let update: Partial<Outcome<T>>;
      try {
        const data = await latest.current(abort.signal);
        update = { data, error: undefined, loadedAt: Date.now() };
      } catch (error) {
        update = { error: toApiError(error) };
      }
      if (abort.signal.aborted) return;
      const id = { inputs: identity, attempt };
      setOutcome((old) => ({ ...(old?.inputs === identity ? old : {}), ...update, ...id }));
      const pauseMs = typeof everyMs === "function" ? everyMs(update.data) : everyMs;
      const delayMs = pauseMs ?? (update.error?.unavailable ? RETRY_MS : undefined);
      if (delayMs !== undefined) repeat(delayMs);
    };
    run();
    return () => {
      abort.abort();
      clearTimeout(timer);
    };
  }, [identity, attempt, everyMs]);

  const current = outcome?.inputs === identity ? outcome : undefined;
  return {
    data: current?.data,
    error: current?.error,
    loading: current?.attempt !== attempt,
    stale: current?.loadedAt !== undefined && current.error !== undefined,
    loadedAt: current?.loadedAt,
    reload: useCallback(() => setAttempt((count) => count + 1), []),
  };
}

/** The time as by `Date.now`. The component is rendered again every second. */
export function useNow(): number {
  const [, setTicks] = useState(0);
  useEffect(() => {
    const timer = setInterval(() => setTicks((ticks) => ticks + 1), 1000);
    return () => clearInterval(timer);
  }, []);
  return Date.now();
}

export interface Action {
  busy: boolean;
  error: ApiError | undefined;
  /** Runs the work, and keeps its error. */
  run: (work: () => Promise<unknown>) => Promise<void>;
}

/** The state of something that the user starts. It is never repeated automatically. */
export function useAction(): Action {
  const [state, setState] = useState<{ busy: boolean; error?: ApiError }>({ busy: false });
  const run = async (work: () => Promise<unknown>) => {
    setState({ busy: true });
    try {
      await work();
      setState({ busy: false });
    } catch (error) {
      setState({ busy: false, error: toApiError(error) });
    }
  };
  return { busy: state.busy, error: state.error, run };
}

/** The inner size of an element, in pixels. */
export function useExtent(ref: RefObject<HTMLElement | null>): { width: number; height: number } {
  const [extent, setExtent] = useState({ width: 0, height: 0 });
  useLayoutEffect(() => {
    const element = ref.current;
    if (!element) return;
    const observer = new ResizeObserver(() =>
      setExtent({ width: element.clientWidth, height: element.clientHeight }),
    );
    observer.observe(element);
    return () => observer.disconnect();
  }, [ref]);
  return extent;
}
