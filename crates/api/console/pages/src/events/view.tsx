// The view Events: `#/events?kind=election`.

import { call } from "../api/client";
import type { ClusterEvent } from "../api/types";
import { LastBackup } from "../cluster/backup";
import { useLoad } from "../hooks";
import { href, useRoute } from "../router";
import { Badge, type Column, Command, formatDateTime, Loaded, Panel, Table, Tabs } from "../ui";

/** Each call asks all members. */
const EVERY_MS = 5000;

const KINDS = [
  [undefined, "All"],
  ["election", "Elections"],
  ["member", "Membership"],
  ["repair", "Repairs"],
  ["alarm", "Alarms"],
  ["backup", "Backups"],
] as const;

const COLUMNS: Column<ClusterEvent>[] = [
  // This locale writes `2030-01-31 23:59:59`.
  { title: "Time", cell: (event) => formatDateTime(event.time_ms) },
  { title: "Kind", cell: (event) => <Badge>{event.kind}</Badge> },
  { title: "Event", cell: (event) => <span class="wrap">{event.text}</span> },
  { title: "Reason", cell: (event) => <span class="wrap">{event.reason || "unknown"}</span> },
];

export function EventsView() {
  const load = useLoad((signal) => call("events", {}, signal), [], EVERY_MS);
  const chosen = useRoute().params.get("kind") ?? undefined;
  const tabs = KINDS.map(([kind, text]) => ({
    text,
    href: href("events", { kind }),
    current: kind === chosen,
  }));
  return (
    <div class="stack">
      <Tabs label="Kinds of events" tabs={tabs} />
      <Panel title="Events" actions={<LastBackup />}>
        <Loaded load={load}>
          {({ events }) => (
            <Table
              label="Events"
              stacks
              rows={events.filter((event) => !chosen || event.kind === chosen)}
              rowKey={(event) => `${event.time_ms} ${event.text}`}
              columns={COLUMNS}
            />
          )}
        </Loaded>
        <div class="padded">
          <Command args={["autopilot", "events"]} />
        </div>
      </Panel>
      <p class="muted wrap">Each member keeps its last 100 events of each kind, until it stops.</p>
    </div>
  );
}
