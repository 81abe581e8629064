// Follows the changes of keys, in one stream that resumes after a failure.

import { useEffect, useRef, useState } from "preact/hooks";
import { ApiError, Code, renewLogin, stream, toApiError } from "../api/client";
import type { Int64 } from "../api/types";
import { useInfo } from "../session";
import type { KeyValue } from "./kv";
import { clip, type Interval, rangeFields } from "./ranges";

export interface WatchEvent {
  /** The gateway omits `PUT`. */
  type?: "DELETE";
  kv: KeyValue;
}

export interface Watch {
  /** `off`: there is nothing to watch. `flooded`: paused, because too many changes arrived. */
  state: "off" | "connecting" | "live" | "failed" | "paused" | "flooded";
  error?: string;
  /** Whether changes were compacted, or happened during a pause. */
  hasGap: boolean;
  toggle: () => void;
}

/**
 * Calls `onEvents` with the changes of the readable keys in the interval, a few times a second at
 * most. It is also called without events when a watch begins, because earlier reads may be stale.
 */
export function useWatch(interval: Interval, onEvents: (events: WatchEvent[]) => void): Watch {
  const info = useInfo();
  const ranges = info.mode === "snapshot" ? [] : clip(interval, info.readable).map(rangeFields);
  const [status, setStatus] = useState<Pick<Watch, "state" | "error">>({ state: "connecting" });
  const [hasGap, setHasGap] = useState(false);
  const listener = useRef(onEvents);
  listener.current = onEvents;
  const isPaused = status.state === "paused" || status.state === "flooded";
  const wanted = isPaused ? "[]" : JSON.stringify(ranges);

  useEffect(() => {
    const watcher = new Watcher(JSON.parse(wanted), {
      events: (events) => listener.current(events),
      status: (state, error) => setStatus({ state, error }),
      gap: () => setHasGap(true),
    });
    return () => watcher.close();
  }, [wanted]);

  const toggle = () => {
    if (isPaused) setHasGap(true);
    setStatus({ state: isPaused ? "connecting" : "paused" });
  };
  return { ...status, state: ranges.length > 0 ? status.state : "off", hasGap, toggle };
}

/** Events are collected for this time, so that a busy prefix does not cause a render for each. */
const BATCH_MS = 250;

/** Above these amounts in a batch, the watch pauses. It would load the member and the browser. */
const BATCH_EVENTS_MAX = 2000;
const BATCH_BYTES_MAX = 16 << 20;

/** The time until a failed watch is resumed. It is about one election. */
const RETRY_MS = 2000;

export interface WatchResponse {
  header: { revision: Int64 };
  watch_id?: Int64;
  created?: boolean;
  canceled?: boolean;
  compact_revision?: Int64;
  cancel_reason?: string;
  events?: WatchEvent[];
}

interface Listener {
  events: (events: WatchEvent[]) => void;
  status: (state: Watch["state"], error?: string) => void;
  gap: () => void;
}

class Watcher {
  /** For each watch ID, the revision up to which all events have arrived. */
  private readonly reached = new Map<Int64 | undefined, Int64>();
  private batch: WatchEvent[] = [];
  private batchBytes = 0;
  private batchTimer: number | undefined;
  private retryTimer: number | undefined;
  private abort = new AbortController();

  constructor(
    private readonly ranges: object[],
    private readonly listener: Listener,
  ) {
    if (ranges.length === 0) return;
    document.addEventListener("visibilitychange", this.connect);
    this.connect();
  }

  close(): void {
    document.removeEventListener("visibilitychange", this.connect);
    clearTimeout(this.batchTimer);
    clearTimeout(this.retryTimer);
    this.abort.abort();
  }

  /** A hidden page has no stream, because all tabs share six connections to the member. */
  private readonly connect = async () => {
    clearTimeout(this.retryTimer);
    this.abort.abort();
    if (document.hidden) return;
    this.abort = new AbortController();
    const { signal } = this.abort;
    const requests = this.ranges.map((range, index) => {
      const watch_id = String(index + 1);
      const reached = this.reached.get(watch_id);
      const start_revision = reached && String(BigInt(reached) + 1n);
      return { create_request: { ...range, watch_id, start_revision, progress_notify: true } };
    });
    try {
      for await (const response of stream<WatchResponse>("watch", requests, signal)) {
        if (signal.aborted) return;
        if (response.canceled) await this.canceled(response);
        this.receive(response);
      }
      throw new ApiError(Code.Unavailable, "the member has ended the watch");
    } catch (error) {
      if (signal.aborted) return;
      this.listener.status("failed", toApiError(error).message);
      this.retryTimer = setTimeout(this.connect, RETRY_MS);
    }
  };

  private async canceled(response: WatchResponse): Promise<never> {
    if (response.compact_revision) {
      this.reached.delete(response.watch_id);
      this.listener.gap();
    }
    const reason = response.cancel_reason ?? "the revisions of the watch are compacted";
    if (/invalid auth token|auth store is old/.test(reason)) await renewLogin();
    throw new ApiError(Code.Unavailable, reason);
  }

  private receive({ header, watch_id, created, events = [] }: WatchResponse): void {
    if (created) this.listener.status("live");
    // The events of a resumed watch follow its confirmation, and are older than that.
    if (!(created && this.reached.has(watch_id))) {
      this.reached.set(watch_id, events.at(-1)?.kv.mod_revision ?? header.revision);
    }
    for (const event of events) {
      this.batch.push(event);
      this.batchBytes += event.kv.value?.length ?? 0;
    }
    if (this.batch.length > BATCH_EVENTS_MAX || this.batchBytes > BATCH_BYTES_MAX) {
      this.close();
      this.flush();
      this.listener.status("flooded");
    } else if (created || events.length > 0) {
      this.batchTimer ??= setTimeout(this.flush, BATCH_MS);
    }
  }

  private readonly flush = () => {
    const events = this.batch;
    [this.batch, this.batchBytes, this.batchTimer] = [[], 0, undefined];
    this.listener.events(events);
  };
}
