// The quotas of prefixes and the limits of users.

import { call } from "../api/client";
import { display, fromBase64 } from "../bytes";
import { useLoad } from "../hooks";
import { href } from "../router";
import { Command, formatBytes, formatCount, Loaded, Panel, Table } from "../ui";
import { Meter } from "./Meter";

/** The call is cheap, because members keep these counts. */
const EVERY_MS = 5000;

/** From this share of a quota, its bar has the color of a warning. */
const WARNING_SHARE = 0.8;

export function Quotas() {
  const load = useLoad((signal) => call("quotas", {}, signal), [], EVERY_MS);
  const link = (encoded: string) => {
    const prefix = display(fromBase64(encoded));
    return (
      <a class="mono wrap" href={href("usage", { prefix })}>
        {prefix || "(all keys)"}
      </a>
    );
  };
  const limit = (max: number | null) => (max === null ? "no limit" : formatCount(max));
  return (
    <Loaded load={load}>
      {({ quotas, users }) => (
        <>
          <Panel title="Quotas of prefixes">
            <Table
              label="Quotas of prefixes"
              rows={quotas}
              rowKey={(row) => row.prefix}
              empty="No prefix has a quota. etcdctl quota set creates one."
              columns={[
                { title: "Prefix", cell: (row) => link(row.prefix) },
                { title: "Size", cell: (row) => used(row.bytes, row.bytes_max, formatBytes) },
                { title: "Keys", cell: (row) => used(row.keys, row.keys_max, formatCount) },
              ]}
            />
            <div class="padded">
              <Command args={["quota", "list"]} />
            </div>
          </Panel>
          <Panel title="Limits of users">
            <Table
              label="Limits of users"
              rows={users}
              rowKey={(row) => row.user}
              empty="No user has a limit. etcdctl limit set creates one."
              columns={[
                { title: "User", cell: (row) => row.user },
                { title: "Requests/s", right: true, cell: (row) => limit(row.requests_per_second) },
                { title: "Watchers", right: true, cell: (row) => limit(row.watchers_max) },
              ]}
            />
            <div class="padded">
              <Command args={["limit", "list"]} />
            </div>
          </Panel>
        </>
      )}
    </Loaded>
  );
}

function used(amount: number, max: number | null, format: (amount: number) => string) {
  if (max === null) return `${format(amount)}, no limit`;
  const share = amount >= max ? 1 : amount / max;
  const tone = share === 1 ? "danger" : share >= WARNING_SHARE ? "warning" : "accent";
  return (
    <span class="row">
      <Meter share={share} tone={tone} />
      {format(amount)} of {format(max)}
    </span>
  );
}
