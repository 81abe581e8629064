// The versions of a key since its creation or the last compaction, and what each one changed.

import { useEffect, useRef, useState } from "preact/hooks";
import { Code, toApiError } from "../api/client";
import { useLoad } from "../hooks";
import { Button, formatBytes, formatCount, Loaded, Notice } from "../ui";
import { formatsOf } from "./formats";
import { read, type Version } from "./kv";
import { usePlace } from "./place";
import { Difference, Value } from "./Value";

export function History(props: { name: string; newest: Version; selected?: Version | null }) {
  const { name, newest, selected } = props;
  const place = usePlace();
  const [limit, setLimit] = useState(PAGE_VERSIONS);
  const known = useRef<Version[]>([]);
  const list = useLoad(
    async (signal) => {
      const versions = [newest];
      let last: Predecessor = newest;
      while (typeof last === "object" && versions.length < limit) {
        last = await predecessor(last, known.current, signal);
        if (typeof last === "object") versions.push(last);
      }
      known.current = versions;
      return { versions, end: typeof last === "object" ? undefined : last, newest, limit };
    },
    [name],
  );
  // Unlike a new input of `useLoad`, this keeps the old list on the screen meanwhile.
  const { data, loading, error, reload } = list;
  useEffect(() => {
    if (data && !loading && !error && (data.newest !== newest || data.limit !== limit)) reload();
  }, [data, loading, error, reload, newest, limit]);

  return (
    <div class="history">
      <nav aria-label="Versions">
        <Loaded load={list}>
          {({ versions, end }) => (
            <>
              {versions.map(({ modified, version, value }) => (
                <a
                  key={modified}
                  href={place.select({ key: name, tab: "history", rev: modified })}
                  aria-current={modified === selected?.modified ? "true" : undefined}
                >
                  <span>Revision {modified}</span>
                  <small class="muted">
                    version {formatCount(version)}, {formatBytes(value.length)}
                  </small>
                </a>
              ))}
              {end === "compacted" && <small class="muted">Older versions are compacted.</small>}
              {!end && (
                <Button small aria-busy={loading} onClick={() => setLimit(limit + PAGE_VERSIONS)}>
                  Show older
                </Button>
              )}
            </>
          )}
        </Loaded>
      </nav>
      <div>{selected && <Change version={selected} known={known.current} />}</div>
    </div>
  );
}

/** Each version is one call, after that of the next newer one. */
const PAGE_VERSIONS = 20;

type Predecessor = Version | "created" | "compacted";

async function predecessor(
  version: Version,
  known: Version[],
  signal: AbortSignal,
): Promise<Predecessor> {
  if (version.version === "1") return "created";
  const index = known.findIndex(({ modified }) => modified === version.modified);
  const cached = index < 0 ? undefined : known[index + 1];
  if (cached) return cached;
  try {
    return (await read(version.key, String(BigInt(version.modified) - 1n), signal)) ?? "created";
  } catch (error) {
    if (toApiError(error).code === Code.OutOfRange) return "compacted";
    throw error;
  }
}

function Change({ version, known }: { version: Version; known: Version[] }) {
  const previous = useLoad((signal) => predecessor(version, known, signal), [version.modified]);
  return (
    <Loaded load={previous}>
      {(before) =>
        before === "compacted" ? (
          <>
            <Notice>The version before this one is compacted. This is the whole value.</Notice>
            <Value shown={version} format={formatsOf(version)[0]} />
          </>
        ) : (
          <Difference before={before === "created" ? null : before} after={version} />
        )
      }
    </Loaded>
  );
}
