// One level of `etcdctl du`, as a treemap and a table: `#/usage?prefix=/a/`.

import { call } from "../api/client";
import type { KeyRange, Size, Usage } from "../api/types";
import { display, fromBase64, fromDisplay, toBase64 } from "../bytes";
import { useLoad } from "../hooks";
import { Path } from "../keys/place";
import { href, useRoute } from "../router";
import { useInfo } from "../session";
import {
  Command,
  Empty,
  formatCount,
  formatSize,
  Loaded,
  operands,
  Panel,
  plural,
  Refresh,
  Table,
} from "../ui";
import { Meter } from "./Meter";
import { type Tile, Treemap } from "./Treemap";

export function Space() {
  const { readable } = useInfo();
  const wanted = useRoute().params.get("prefix");
  const load = useLoad((signal) => measure(wanted, readable, signal), [wanted, readable]);
  const prefix = load.data?.prefix ?? fromDisplay(wanted ?? "");
  const link = (prefix: string) => href("usage", { prefix });
  const title = (
    <span class="row">
      {prefix.length > 0 ? <a href={link("")}>All keys</a> : "All keys"}
      {prefix.length > 0 && <span class="muted">›</span>}
      <Path name={prefix} link={link} />
    </span>
  );
  const total = load.data?.usage.total;
  const actions = (
    <>
      <a href={href("keys", { search: display(prefix) || undefined })}>Browse keys</a>
      {total && <span>{describe(total)}</span>}
      <Refresh load={load} />
    </>
  );
  return (
    <Panel title={title} actions={actions}>
      <Loaded load={load}>{({ usage }) => <Shares prefix={prefix} usage={usage} />}</Loaded>
      <div class="stack padded">
        <small class="muted">
          A size is the length of the current keys and values, without their history. A tilde marks
          an estimate from a sample.
        </small>
        <Command args={["du", ...operands(prefix)]} />
      </div>
    </Panel>
  );
}

/** Without a prefix in the URL, up to this many levels are skipped that have a single entry. */
const SKIPPED_MAX = 4;

async function measure(wanted: string | null, within: KeyRange[], signal: AbortSignal) {
  let prefix = fromDisplay(wanted ?? "");
  for (let skipped = 0; ; skipped++) {
    const usage = await call("usage", { prefix: toBase64(prefix), within }, signal);
    const only = usage.entries.length === 1 && !usage.rest ? usage.entries[0] : undefined;
    if (wanted !== null || !only?.is_prefix || skipped === SKIPPED_MAX) return { prefix, usage };
    prefix = fromBase64(only.name);
  }
}

function Shares({ prefix, usage }: { prefix: Uint8Array; usage: Usage }) {
  if (usage.total.keys === 0) return <Empty>No keys.</Empty>;
  const rows: (Tile & Size)[] = usage.entries.map((entry) => {
    const name = fromBase64(entry.name);
    const target = entry.is_prefix
      ? href("usage", { prefix: display(name) })
      : href("keys", { key: display(name) });
    const label = display(name.length > prefix.length ? name.subarray(prefix.length) : name);
    return { ...entry, id: target, href: target, label, detail: describe(entry) };
  });
  rows.sort((left, right) => right.bytes - left.bytes);
  if (usage.rest) {
    const label = `(after the first ${usage.entries.length} names)`;
    rows.push({ ...usage.rest, id: "rest", label, detail: describe(usage.rest) });
  }
  const name = (row: Tile) => (
    <a class="mono wrap" href={row.href}>
      {row.label}
    </a>
  );
  const share = ({ bytes }: Size) => (
    <span class="row">
      {((100 * bytes) / Math.max(usage.total.bytes, 1)).toFixed(1)}%
      <Meter share={bytes / usage.total.bytes} />
    </span>
  );
  return (
    <div class="shares">
      <Treemap tiles={rows} />
      <Table
        label="Sizes"
        rows={rows}
        rowKey={(row) => row.id}
        columns={[
          { title: "Name", cell: name },
          { title: "Keys", right: true, cell: (row) => formatCount(row.keys) },
          { title: "Size", right: true, cell: formatSize },
          { title: "Share", right: true, cell: share },
        ]}
      />
    </div>
  );
}

function describe(size: Size): string {
  return `${formatSize(size)}, ${plural(size.keys, "key")}`;
}
