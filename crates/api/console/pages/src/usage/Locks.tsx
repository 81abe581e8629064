// Locks and elections with their holders and waiters: `#/usage?tab=locks&name=/jobs`.

import { useState } from "preact/hooks";
import type { KeyRange } from "../api/types";
import { concat, display, fromBase64, fromDisplay } from "../bytes";
import { useLoad } from "../hooks";
import { previewOf } from "../keys/formats";
import type { KeyValue } from "../keys/kv";
import { KeyLink, SEPARATOR } from "../keys/place";
import { href, navigate, useRoute } from "../router";
import { useInfo } from "../session";
import {
  Badge,
  Button,
  type Column,
  Command,
  Empty,
  formatCount,
  formatId,
  Loaded,
  Notice,
  operands,
  Panel,
  plural,
  Refresh,
  Table,
} from "../ui";
import {
  countKeys,
  listLeases,
  pauseAfter,
  type Queue,
  queueNames,
  readLeases,
  readQueues,
} from "./lease";

/** A search makes one call for each lease, and two for each queue. */
const LEASES_MAX = 200;
const QUEUES_MAX = 50;

export function Locks() {
  const { readable } = useInfo();
  const name = useRoute().params.get("name") ?? "";
  const load = useLoad((signal) => find(name, readable, signal), [name, readable], pauseAfter);
  return (
    <>
      <div class="row">
        <NameForm key={name} name={name} />
        <Refresh load={load} />
      </div>
      <Loaded load={load}>
        {({ queues, isPartial }) => (
          <>
            {isPartial && (
              <Notice>
                There are too many leases, keys or locks to search them all. Enter a name to see a
                lock or an election that is not listed.
              </Notice>
            )}
            {queues.length === 0 && <Empty>No session holds a lock or leads an election.</Empty>}
            {queues.map((queue) => (
              <QueuePanel key={display(queue.name)} queue={queue} />
            ))}
          </>
        )}
      </Loaded>
    </>
  );
}

async function find(name: string, readable: KeyRange[], signal: AbortSignal) {
  if (name) {
    const queues = await readQueues([fromDisplay(name)], readable, signal);
    return { queues, cost: queues[0]?.count ?? 0 };
  }
  const { ids, isPartial, cost } = await listLeases(readable, signal);
  const leases = await readLeases(ids.slice(0, LEASES_MAX), signal);
  const names = queueNames(leases);
  return {
    queues: await readQueues(names.slice(0, QUEUES_MAX), readable, signal),
    cost: cost + countKeys(leases),
    isPartial: isPartial || ids.length > LEASES_MAX || names.length > QUEUES_MAX,
  };
}

function NameForm({ name }: { name: string }) {
  const [text, setText] = useState(name);
  const submit = (event: Event) => {
    event.preventDefault();
    navigate("usage", { tab: "locks", name: text || undefined });
  };
  return (
    <form class="row search" onSubmit={submit}>
      <input
        class="mono"
        type="search"
        size={32}
        aria-label="Name of a lock or an election"
        placeholder="Name of a lock or an election"
        spellcheck={false}
        value={text}
        onInput={(event) => setText(event.currentTarget.value)}
      />
      <Button type="submit">Show</Button>
    </form>
  );
}

function QueuePanel({ queue: { name, sessions, count } }: { queue: Queue }) {
  // The keys of both are the same, but only those of an election have values.
  const isElection = sessions.some((session) => session.value);
  const place = (session: KeyValue) => {
    const index = sessions.indexOf(session);
    if (index > 0) return <Badge>waiter {index}</Badge>;
    return <Badge tone="good">{isElection ? "leader" : "holder"}</Badge>;
  };
  const lease = (session: KeyValue) =>
    session.lease && (
      <a class="mono" href={href("usage", { tab: "leases", lease: formatId(session.lease) })}>
        {formatId(session.lease)}
      </a>
    );
  const columns: Column<KeyValue>[] = [
    { title: "Place", cell: place },
    { title: "Key", cell: ({ key }) => <KeyLink name={fromBase64(key)} /> },
    { title: "Lease", cell: lease },
    { title: "Since revision", right: true, cell: (session) => session.create_revision },
  ];
  if (isElection) {
    const cell = ({ key, value }: KeyValue) => previewOf(fromBase64(key), fromBase64(value));
    columns.splice(1, 0, { title: "Value", cell });
  }
  const title = (
    <span class="row">
      <Badge tone="accent">{isElection ? "election" : "lock"}</Badge>
      <a class="mono" href={href("usage", { tab: "locks", name: display(name) })}>
        {display(name)}
      </a>
    </span>
  );
  const prefix = operands(concat(name, Uint8Array.of(SEPARATOR)));
  return (
    <Panel title={title} actions={<span class="muted">{plural(count - 1, "waiter")}</span>}>
      <Table
        label={`Sessions of ${display(name)}`}
        stacks
        rows={sessions}
        rowKey={(session) => session.key}
        columns={columns}
        empty={`This name has ${formatCount(count)} keys, which are too many to sort.`}
      />
      <div class="padded">
        <Command args={["get", "--prefix", "--sort-by=CREATE", "--order=ASCEND", ...prefix]} />
      </div>
    </Panel>
  );
}
