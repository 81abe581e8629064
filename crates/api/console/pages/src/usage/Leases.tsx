// Leases and their keys: `#/usage?tab=leases&page=2&lease=694d8a1c2f3b0e04`.

import { useState } from "preact/hooks";
import { compare, fromBase64 } from "../bytes";
import { useLoad } from "../hooks";
import { KeyLink } from "../keys/place";
import { covers, ofPrefix } from "../keys/ranges";
import { href, useRoute } from "../router";
import { useInfo } from "../session";
import {
  Button,
  Command,
  Empty,
  formatCount,
  formatId,
  formatSeconds,
  Loaded,
  Notice,
  Panel,
  plural,
  Refresh,
  Table,
} from "../ui";
import {
  countKeys,
  type Lease,
  listLeases,
  pauseAfter,
  readLeases,
  SEARCHED_KEYS_MAX,
} from "./lease";
import { Meter } from "./Meter";

/** Each lease is one call, and its answer has all of its keys. */
const PAGE_LEASES = 25;

/** The keys of a lease that are shown at first. */
const PAGE_KEYS = 100;

export function Leases() {
  const { readable } = useInfo();
  const { params } = useRoute();
  const wanted = Number(/^[1-9]\d*$/.exec(params.get("page") ?? "")?.[0] ?? 1);
  const selected = /^-?[0-9a-f]{1,16}$/.exec(params.get("lease") ?? "")?.[0];
  const load = useLoad(
    async (signal) => {
      const { ids, isPartial, cost } = await listLeases(readable, signal);
      const pages = Math.max(Math.ceil(ids.length / PAGE_LEASES), 1);
      const page = Math.min(wanted, pages);
      const leases = await readLeases(
        ids.slice((page - 1) * PAGE_LEASES, page * PAGE_LEASES),
        signal,
      );
      return { leases, count: ids.length, isPartial, page, pages, cost: cost + countKeys(leases) };
    },
    [wanted, readable],
    pauseAfter,
  );
  const { page = wanted, pages = 1, count, isPartial } = load.data ?? {};
  const link = (page: number, lease?: string) =>
    href("usage", { tab: "leases", page: page > 1 ? String(page) : undefined, lease });
  const id = (lease: Lease) => (
    <a class="mono" href={link(page, formatId(lease.id))}>
      {formatId(lease.id)}
    </a>
  );
  const paging = pages > 1 && (
    <>
      {page > 1 && <a href={link(page - 1)}>Previous</a>}
      <span class="muted">
        Page {page} of {formatCount(pages)}
      </span>
      {page < pages && <a href={link(page + 1)}>Next</a>}
    </>
  );
  return (
    <div class="columns leases">
      <Panel
        title={count ? plural(count, "lease") : "Leases"}
        actions={
          <>
            {paging}
            <Refresh load={load} />
          </>
        }
      >
        {isPartial && (
          <Notice>These are the leases of your first {formatCount(SEARCHED_KEYS_MAX)} keys.</Notice>
        )}
        <Loaded load={load}>
          {({ leases }) => (
            <Table
              label="Leases"
              stacks
              rows={leases}
              rowKey={(lease) => lease.id}
              selected={(lease) => formatId(lease.id) === selected}
              empty="No leases."
              columns={[
                { title: "Lease", cell: id },
                { title: "Time to live", cell: (lease) => <Remaining lease={lease} /> },
                {
                  title: "Keys",
                  right: true,
                  cell: ({ keys }) => keys && formatCount(keys.length),
                },
                {
                  title: "One of its keys",
                  cell: ({ keys }) =>
                    keys && keys.length > 0 && <KeyLink name={fromBase64(keys.toSorted()[0])} />,
                },
              ]}
            />
          )}
        </Loaded>
        <div class="padded">
          {covers(readable, ofPrefix(new Uint8Array())) && <Command args={["lease", "list"]} />}
        </div>
      </Panel>
      {selected && <Selected key={selected} hex={selected} />}
    </div>
  );
}

function Remaining({ lease }: { lease: Lease }) {
  const remaining = Math.max(lease.remaining, 0);
  return (
    <span class="row remaining">
      <Meter share={remaining / lease.granted} />
      {formatSeconds(remaining)} of {formatSeconds(lease.granted)}
    </span>
  );
}

function Selected({ hex }: { hex: string }) {
  const isNegative = hex.startsWith("-");
  const id = String(BigInt(`0x${hex.replace("-", "")}`) * (isNegative ? -1n : 1n));
  const load = useLoad(
    async (signal) => {
      const leases = await readLeases([id], signal);
      return { lease: leases[0], cost: countKeys(leases) };
    },
    [id],
    pauseAfter,
  );
  const [limit, setLimit] = useState(PAGE_KEYS);
  const lease = load.data?.lease;
  const keys = lease?.keys?.map(fromBase64).sort(compare);
  return (
    <Panel
      title={`Lease ${hex}`}
      actions={
        <>
          {lease && <Remaining lease={lease} />}
          <Refresh load={load} />
        </>
      }
    >
      <Loaded load={load}>
        {() => {
          if (!lease) return <Empty>The lease has expired, or was revoked.</Empty>;
          if (!keys) return <Empty>The lease has keys that your user may not read.</Empty>;
          return (
            <Table
              label="Keys of the lease"
              rows={keys.slice(0, limit)}
              rowKey={(key) => key.join()}
              empty="The lease has no keys."
              columns={[
                { title: plural(keys.length, "key"), cell: (key) => <KeyLink name={key} /> },
              ]}
            />
          );
        }}
      </Loaded>
      <div class="stack padded">
        {keys && keys.length > limit && (
          <Button onClick={() => setLimit(2 * limit)}>Show more</Button>
        )}
        <Command args={["lease", "timetolive", !!keys && "--keys", isNegative && "--", hex]} />
      </div>
    </Panel>
  );
}
