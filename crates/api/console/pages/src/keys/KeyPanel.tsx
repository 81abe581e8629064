// The selected key: its value or its history, and its actions. It follows the key's changes.

import { useEffect, useMemo, useRef, useState } from "preact/hooks";
import { fromDisplay } from "../bytes";
import { useLoad } from "../hooks";
import { href } from "../router";
import { useInfo } from "../session";
import {
  Badge,
  Button,
  Command,
  Empty,
  formatBytes,
  formatCount,
  formatId,
  Loaded,
  Notice,
  operands,
  Panel,
  Tabs,
} from "../ui";
import { WatchControl, WatchProblem } from "./Changes";
import { before, useDeletions } from "./deleted";
import { DeleteKey } from "./deletion";
import { Editor } from "./Editor";
import { FORMAT_NAMES, formatsOf } from "./formats";
import { History } from "./History";
import { read, type Version } from "./kv";
import type { SelectionProps } from "./PrefixPanel";
import { Path, usePlace } from "./place";
import { covers, ofKey } from "./ranges";
import { Revealed, Value } from "./Value";
import { useWatch } from "./watch";

export function KeyPanel({ name, onWritten, onEvents }: SelectionProps) {
  const info = useInfo();
  const place = usePlace();
  const key = fromDisplay(name);
  const { current, watch } = useCurrent(name, onEvents);
  const [revealed, setRevealed] = useState(false);
  // A dialog keeps the version that the user saw, so that a later change is a conflict.
  const [dialog, setDialog] = useState<{ kind: "edit" | "delete"; base: Version | null }>();
  const close = () => setDialog(undefined);
  const written = () => {
    current.reload();
    onWritten();
  };
  const base = current.data;
  // The actions apply to the newest version, so they are not offered beside an older one.
  const showsNewest = !place.rev || place.rev === base?.modified;
  const mayWrite = showsNewest && info.mode !== "snapshot" && covers(info.writable, ofKey(key));
  const actions = (
    <>
      <WatchControl watch={watch} />
      {revealed && <Button onClick={() => setRevealed(false)}>Hide secret</Button>}
      {mayWrite && base !== undefined && (
        <Button onClick={() => setDialog({ kind: "edit", base })}>
          {base ? "Edit" : "Create"}
        </Button>
      )}
      {mayWrite && base && (
        <Button onClick={() => setDialog({ kind: "delete", base })}>Delete</Button>
      )}
    </>
  );
  const title = <Path name={key} link={(prefix) => place.select({ prefix })} />;
  return (
    <Revealed.Provider value={{ revealed, reveal: () => setRevealed(true) }}>
      <Panel title={title} actions={actions}>
        <WatchProblem watch={watch} />
        <Loaded load={current}>{(version) => <Details name={name} current={version} />}</Loaded>
      </Panel>
      {dialog?.kind === "edit" && (
        <Editor name={key} base={dialog.base} onWritten={written} onClose={close} />
      )}
      {dialog?.kind === "delete" && dialog.base && (
        <DeleteKey base={dialog.base} onWritten={written} onClose={close} />
      )}
    </Revealed.Provider>
  );
}

/** The newest version of a key. It is read again after each change, with one call at a time. */
function useCurrent(name: string, onEvents: SelectionProps["onEvents"]) {
  const key = fromDisplay(name);
  const known = useRef<Version | null>(null);
  const current = useLoad(
    async (signal) => {
      const version = await read(key, undefined, signal);
      // An unchanged version keeps its identity, so that its text is not computed again.
      if (version?.modified !== known.current?.modified) known.current = version;
      return known.current;
    },
    [name],
  );
  const [isOutdated, setOutdated] = useState(false);
  const watch = useWatch(ofKey(key), (events) => {
    setOutdated(true);
    onEvents(events);
  });
  const { loading, reload } = current;
  useEffect(() => {
    if (!isOutdated || loading) return;
    setOutdated(false);
    reload();
  }, [isOutdated, loading, reload]);
  return { current, watch };
}

function Details({ name, current }: { name: string; current: Version | null }) {
  const place = usePlace();
  const { tab, rev } = place;
  const key = fromDisplay(name);
  const old = useLoad(async (signal) => (rev ? read(key, rev, signal) : null), [name, rev]);
  const shown = rev ? old.data : current;
  const formats = useMemo(() => shown && formatsOf(shown), [shown]);
  const format = formats?.find((offered) => offered === place.format) ?? formats?.[0];
  const content = (version: Version | null) => {
    if (!version) return <Empty>The key does not exist{rev && ` at revision ${rev}`}.</Empty>;
    return format && <Value shown={version} format={format} />;
  };
  const isSearched = useInfo().mode !== "snapshot" && tab === "history";
  const { found: deletions, error: searchError } = useDeletions(
    isSearched ? ofKey(key) : undefined,
  );
  const deletedAt = current ? undefined : deletions[0]?.mod_revision;
  const last = useLoad(
    async (signal) => (deletedAt ? read(key, before(deletedAt), signal) : null),
    [name, deletedAt],
  );
  const error = searchError ?? last.error;
  const newest = useNewest(current ?? last.data ?? old.data);
  const tabs = [
    { text: "Value", href: place.select({ key: name, rev }), current: tab === "value" },
    {
      text: "History",
      href: place.select({ key: name, tab: "history", rev }),
      current: tab === "history",
    },
  ];
  const formatTabs = formats?.map((offered) => ({
    text: FORMAT_NAMES[offered],
    href: place.select({ key: name, rev, format: offered }),
    current: offered === format,
  }));
  return (
    <>
      {rev && rev !== current?.modified && (
        <Notice tone="accent">
          This is revision {rev}. {!current && "The key does not exist now. "}
          <a href={place.select({ key: name, tab })}>Show the newest</a>
        </Notice>
      )}
      {shown && <Facts version={shown} />}
      <div class="toolbar">
        <Tabs label="Value or history" tabs={tabs} />
        {tab === "value" && formatTabs && <Tabs label="Format" tabs={formatTabs} />}
      </div>
      {error && <Notice tone="warning">No history: {error.message}</Notice>}
      {tab === "history" && newest && (
        <History name={name} newest={newest} selected={shown} deletions={deletions} />
      )}
      {(tab === "value" || !shown) &&
        (rev ? <Loaded load={old}>{content}</Loaded> : content(current))}
      <div class="padded">
        <Command
          args={[
            "get",
            rev !== undefined && `--rev=${rev}`,
            (format === "kubernetes" || (format === "yaml" && !!shown?.object?.yaml)) &&
              "--write-out=yaml",
            format === "hex" && "--hex",
            ...operands(key),
          ]}
        />
      </div>
    </>
  );
}

/** The newest version seen so far. The history of a deleted key begins there. */
function useNewest(seen: Version | null | undefined): Version | undefined {
  const newest = useRef<Version | undefined>(undefined);
  if (seen && BigInt(seen.modified) > BigInt(newest.current?.modified ?? 0)) newest.current = seen;
  return newest.current;
}

function Facts({ version }: { version: Version }) {
  const lease = version.lease && formatId(version.lease);
  const description = version.object?.description;
  const facts = [
    ["Size of value", formatBytes(version.value.length)],
    ["Version", formatCount(version.version)],
    ["Created at revision", version.created],
    ["Changed at revision", version.modified],
    ["Lease", lease && <a href={href("usage", { tab: "leases", lease })}>{lease}</a>],
    ["Object", description && <Badge tone="accent">{description}</Badge>],
  ] as const;
  return (
    <dl class="key-facts">
      {facts
        .filter(([, fact]) => fact)
        .map(([term, fact]) => (
          <div key={term}>
            <dt>{term}</dt>
            <dd>{fact}</dd>
          </div>
        ))}
    </dl>
  );
}
