// `etcdctl top`: `#/usage?tab=top&sort=bytes&depth=3&clients=hosts`.

import { call } from "../api/client";
import type { Traffic } from "../api/types";
import { display, fromBase64 } from "../bytes";
import { useLoad } from "../hooks";
import { href, replace, useRoute } from "../router";
import {
  Command,
  formatBytes,
  formatCount,
  formatShort,
  Loaded,
  Notice,
  Panel,
  plural,
  SelectField,
  Table,
} from "../ui";
import { Meter } from "./Meter";

const SORTS = [
  ["requests", "Requests"],
  ["bytes", "Bytes"],
  ["watchers", "Watchers"],
] as const;

type Sort = (typeof SORTS)[number][0];

const DEPTHS = ["1", "2", "3", "4", "5"].map((depth) => [depth, depth] as const);

const CLIENTS = [
  ["connections", "Connections"],
  ["hosts", "Hosts"],
] as const;

/** The pause between two reports. Each report takes two seconds itself. */
const PAUSE_MS = 500;

export function Top() {
  const { params } = useRoute();
  const sort = SORTS.find(([id]) => id === params.get("sort"))?.[0] ?? "requests";
  const depth = DEPTHS.find(([id]) => id === params.get("depth"))?.[0] ?? "2";
  const clients = params.get("clients") === "hosts" ? "hosts" : "connections";
  const request = { sort_by: sort, depth: Number(depth), by_host: clients === "hosts" };
  const load = useLoad((signal) => call("top", request, signal), [sort, depth, clients], PAUSE_MS);
  const set = (name: string) => (value: string) =>
    replace("usage", { tab: "top", sort, depth, clients, [name]: value });
  const flags = [`--sort-by=${sort}`, `--depth=${depth}`, request.by_host && "--by-host"];
  return (
    <>
      <div class="row">
        <SelectField label="Sort by" value={sort} options={SORTS} onChange={set("sort")} />
        <SelectField label="Levels" value={depth} options={DEPTHS} onChange={set("depth")} />
        <SelectField label="Clients" value={clients} options={CLIENTS} onChange={set("clients")} />
      </div>
      <Loaded load={load}>
        {(top) => {
          const shared = { sort, seconds: Math.max(top.elapsed_ms, 1) / 1000 };
          const source = <span class="muted">from {plural(top.members, "member")}</span>;
          return (
            <>
              {top.missing.map((reason) => (
                <Notice key={reason} tone="warning">
                  Traffic is missing: {reason}
                </Notice>
              ))}
              <div class="columns rates">
                <Panel title="Prefixes" actions={source}>
                  <Rates kind="Prefix" rows={top.prefixes} {...shared} />
                </Panel>
                <Panel title="Clients" actions={source}>
                  <Rates kind="Client" rows={top.clients} {...shared} />
                </Panel>
              </div>
            </>
          );
        }}
      </Loaded>
      <Command args={["top", "--cluster", ...flags]} />
    </>
  );
}

function Rates(props: { kind: "Prefix" | "Client"; rows: Traffic[]; sort: Sort; seconds: number }) {
  const { kind, rows, sort, seconds } = props;
  const amount = (row: Traffic) =>
    sort === "bytes" ? row.received_bytes + row.sent_bytes : row[sort];
  const total = rows.reduce((sum, row) => sum + amount(row), 0);
  const name = (row: Traffic) => {
    const shown = display(fromBase64(row.name));
    return (
      <a
        class="mono wrap"
        href={kind === "Prefix" && shown ? href("keys", { search: shown }) : undefined}
      >
        {shown || "(others)"}
      </a>
    );
  };
  return (
    <Table
      label={`Traffic by ${kind.toLowerCase()}`}
      stacks
      rows={rows}
      rowKey={(row) => row.name}
      empty="No traffic."
      columns={[
        { title: kind, cell: name },
        { title: "Share", cell: (row) => <Meter share={amount(row) / total} /> },
        { title: "Requests/s", right: true, cell: (row) => formatShort(row.requests / seconds) },
        { title: "In/s", right: true, cell: (row) => formatBytes(row.received_bytes / seconds) },
        { title: "Out/s", right: true, cell: (row) => formatBytes(row.sent_bytes / seconds) },
        { title: "Watchers", right: true, cell: (row) => formatCount(row.watchers) },
      ]}
    />
  );
}
