// The versions and deletions of a key since the last compaction, and what each version changed.

import { Fragment } from "preact";
import { useEffect, useRef, useState } from "preact/hooks";
import { Code, toApiError } from "../api/client";
import type { Int64 } from "../api/types";
import { useLoad } from "../hooks";
import { useInfo } from "../session";
import { Button, Command, formatBytes, formatCount, Loaded, Notice, operands } from "../ui";
import { before } from "./deleted";
import { formatsOf } from "./formats";
import { type KeyValue, read, type Version } from "./kv";
import { usePlace } from "./place";
import { useTimes } from "./times";
import { Difference, Value } from "./Value";

interface HistoryProps {
  name: string;
  newest: Version;
  selected?: Version | null;
  /** The newest comes first. */
  deletions: KeyValue[];
}

export function History({ name, newest, selected, deletions }: HistoryProps) {
  const [limit, setLimit] = useState(PAGE_VERSIONS);
  const known = useRef<Version[]>([]);
  const list = useLoad(
    async (signal) => {
      const versions = [newest];
      let last: Predecessor = newest;
      while (typeof last === "object" && versions.length < limit) {
        const written: bigint = BigInt(last.modified);
        const deletion = deletions.find(({ mod_revision }) => BigInt(mod_revision) < written);
        last = await predecessor(last, known.current, signal);
        if (last === "created" && deletion)
          last = await readBefore(newest.key, deletion.mod_revision, signal);
        if (typeof last === "object") versions.push(last);
      }
      known.current = versions;
      return {
        versions,
        end: typeof last === "object" ? undefined : last,
        newest,
        limit,
        deletions,
      };
    },
    [name],
  );
  // Unlike a new input of `useLoad`, this keeps the old list on the screen meanwhile.
  const { data, loading, error, reload } = list;
  useEffect(() => {
    if (!data || loading || error) return;
    if (data.newest !== newest || data.limit !== limit || data.deletions !== deletions) reload();
  }, [data, loading, error, reload, newest, limit, deletions]);
  const rows = rowsOf(data?.versions ?? [], deletions);
  const chosen = rows.find(({ version }) => version.modified === (selected ?? newest).modified);
  return (
    <div class="history">
      <nav aria-label="Versions">
        <Loaded load={list}>
          {({ end }) => (
            <>
              <Rows name={name} rows={rows} selected={selected} />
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
      <div>
        {selected && <Change version={selected} known={known.current} />}
        {chosen && <Rollback {...chosen} />}
      </div>
    </div>
  );
}

interface Row {
  version: Version;
  /** The revision that deleted this version. */
  deleted: Int64 | undefined;
  /** The last revision with this version, unless it is current. Its first can be compacted. */
  lastSeen: Int64 | undefined;
}

function rowsOf(versions: Version[], deletions: KeyValue[]): Row[] {
  return versions.map((version, index) => {
    const next = versions[index - 1]?.modified;
    const deleted = deletions
      .map((deletion) => deletion.mod_revision)
      .filter((at) => BigInt(at) > BigInt(version.modified) && (!next || BigInt(at) < BigInt(next)))
      .at(-1);
    const ended = deleted ?? next;
    return { version, deleted, lastSeen: ended && before(ended) };
  });
}

function Rows({ name, rows, selected }: Pick<HistoryProps, "name" | "selected"> & { rows: Row[] }) {
  const place = usePlace();
  const timeOf = useTimes(
    rows.flatMap(({ version, deleted }) => [version.modified, deleted ?? []].flat()),
  );
  const link = (rev: Int64) => place.select({ key: name, tab: "history", rev });
  return (
    <>
      {rows.map(({ version: { modified, version, value }, deleted, lastSeen }, index) => (
        <Fragment key={modified}>
          {deleted && (
            <a href={link(before(deleted))}>
              <span>Deleted at revision {deleted}</span>
              <small class="muted">{timeOf(deleted)}</small>
            </a>
          )}
          <a
            href={link((index === rows.length - 1 && lastSeen) || modified)}
            aria-current={modified === selected?.modified ? "true" : undefined}
          >
            <span>Revision {modified}</span>
            <small class="muted">{timeOf(modified)}</small>
            <small class="muted">
              version {formatCount(version)}, {formatBytes(value.length)}
            </small>
          </a>
        </Fragment>
      ))}
    </>
  );
}

function Rollback({ version, lastSeen }: Row) {
  if (useInfo().mode === "snapshot" || !lastSeen) return null;
  return (
    <div class="stack padded">
      <p class="muted">To return the key to the version of revision {version.modified}:</p>
      <Command args={["rollback", "--exact", `--rev=${lastSeen}`, ...operands(version.key)]} />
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
  return cached ?? readBefore(version.key, version.modified, signal);
}

async function readBefore(
  key: Uint8Array,
  revision: Int64,
  signal: AbortSignal,
): Promise<Predecessor> {
  try {
    return (await read(key, before(revision), signal)) ?? "created";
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
