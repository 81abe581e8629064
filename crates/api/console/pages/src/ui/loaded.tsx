import type { ComponentChildren } from "preact";
import { type ApiError, Code } from "../api/client";
import type { Load } from "../hooks";
import { Button, Empty, Notice } from "./controls";
import { formatTime } from "./format";

/** Shows the data of `useLoad`, or why there is none. Stale data is marked. */
export function Loaded<T>(props: { load: Load<T>; children: (data: T) => ComponentChildren }) {
  const { data, error, loadedAt, reload } = props.load;
  if (loadedAt === undefined) {
    if (!error) return <Empty>Loading…</Empty>;
    if (error.denied) return <Empty>Your user has no permission to see this.</Empty>;
    if (error.code === Code.Unimplemented) return <Empty>Not available: {error.message}</Empty>;
    return <Failure error={error} retry={reload} />;
  }
  return (
    <>
      {error && (
        <Notice tone="warning">
          Stale since {formatTime(loadedAt)}: {error.message}
        </Notice>
      )}
      {props.children(data as T)}
    </>
  );
}

/** When the data arrived, and a button that loads it again. */
export function Refresh({ load }: { load: Load<unknown> }) {
  return (
    <>
      {load.loadedAt !== undefined && <span class="muted">at {formatTime(load.loadedAt)}</span>}
      <Button small aria-busy={load.loading} onClick={load.reload}>
        Refresh
      </Button>
    </>
  );
}

export function Failure(props: { error: ApiError | undefined; retry?: () => void }) {
  if (!props.error) return null;
  return (
    <Notice tone="danger">
      {props.error.message}{" "}
      {props.retry && (
        <Button small onClick={props.retry}>
          Retry
        </Button>
      )}
    </Notice>
  );
}
