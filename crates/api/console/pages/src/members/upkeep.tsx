// Alarms, compaction and snapshots.

import { useEffect, useState } from "preact/hooks";
import { etcd, snapshot } from "../api/client";
import type { Survey } from "../api/types";
import { fingerprint } from "../cluster/health";
import { useLoad } from "../hooks";
import {
  Badge,
  Button,
  Confirm,
  formatBytes,
  formatCount,
  formatId,
  Loaded,
  Notice,
  Panel,
  plural,
  Table,
  TextField,
  useFlags,
} from "../ui";

interface Alarm {
  memberID?: string;
  alarm?: string;
}

const MEANINGS: Record<string, string> = {
  NOSPACE: "Writes are refused. Delete keys, compact and defragment first.",
  CORRUPT: "The member's data differs from that of the others. Repair or replace it first.",
};

/** The browser needs the URL of a file until the download has begun. */
const DOWNLOAD_START_MS = 60_000;

export function Alarms({ survey }: { survey: Survey }) {
  // Listing alarms appends an entry to the log, so it is repeated only when a status changes.
  const alarms = useLoad(
    async (signal) =>
      (await etcd<{ alarms?: Alarm[] }>("maintenance/alarm", {}, signal)).alarms ?? [],
    [fingerprint(survey)],
  );
  const [asked, setAsked] = useState<Alarm[]>();
  const clear = async () => {
    try {
      for (const alarm of asked ?? []) {
        await etcd("maintenance/alarm", { ...alarm, action: "DEACTIVATE" });
      }
    } finally {
      alarms.reload();
    }
  };
  const name = ({ memberID }: Alarm) =>
    survey.members.find(({ id }) => id === formatId(memberID))?.name || formatId(memberID);
  const button = (
    <Button small disabled={!alarms.data?.length} onClick={() => setAsked(alarms.data)}>
      Clear alarms
    </Button>
  );
  return (
    <Panel title="Alarms" actions={button}>
      <Loaded load={alarms}>
        {(alarms) => (
          <Table
            label="Alarms"
            empty="No alarms."
            rows={alarms}
            rowKey={(alarm) => `${alarm.memberID} ${alarm.alarm}`}
            columns={[
              { title: "Alarm", cell: ({ alarm }) => <Badge tone="danger">{alarm}</Badge> },
              { title: "Member", cell: name },
              { title: "Meaning", cell: ({ alarm }) => MEANINGS[alarm ?? ""] },
            ]}
          />
        )}
      </Loaded>
      {asked && (
        <Confirm
          title={`Clear ${plural(asked.length, "alarm")}`}
          verb="Clear"
          args={["alarm", "disarm"]}
          action={clear}
          onClose={() => setAsked(undefined)}
        >
          <p>An alarm is raised again if its cause remains.</p>
          {asked.some(({ alarm }) => alarm === "CORRUPT") && (
            <Notice tone="danger">
              Clients can read wrong data from a corrupt member. Repair or replace it first.
            </Notice>
          )}
        </Confirm>
      )}
    </Panel>
  );
}

export function Upkeep({ survey }: { survey: Survey }) {
  const [open, setOpen] = useState<"compact" | "snapshot">();
  const [done, setDone] = useState<string>();
  const leader = survey.members.find(({ id, status }) => id === survey.leader && status);
  const revision = (leader ?? survey.members.find((member) => member.status))?.status?.revision;
  const dialog = { revision, onDone: setDone, onClose: () => setOpen(undefined) };
  return (
    <Panel title="Upkeep">
      {done && <Notice tone="good">{done}</Notice>}
      <div class="stack padded">
        <div class="row">
          <p class="grow">
            Discard old versions of keys.
            {revision && ` The current revision is ${formatCount(revision)}.`}
          </p>
          <Button onClick={() => setOpen("compact")}>Compact</Button>
        </div>
        <div class="row">
          <p class="grow">Save all keys, leases and users in one file.</p>
          <Button onClick={() => setOpen("snapshot")}>Download snapshot</Button>
        </div>
      </div>
      {open === "compact" && <Compact {...dialog} />}
      {open === "snapshot" && <Snapshot {...dialog} />}
    </Panel>
  );
}

interface UpkeepDialogProps {
  revision: string | undefined;
  onDone: (message: string) => void;
  onClose: () => void;
}

/** The proposed compaction keeps this many revisions for watchers, or half of all. */
const KEPT_REVISIONS_MAX = 10_000n;

function Compact(props: UpkeepDialogProps) {
  const [revision, setRevision] = useState(() => {
    const newest = BigInt(props.revision ?? 0);
    const kept = newest / 2n < KEPT_REVISIONS_MAX ? newest / 2n : KEPT_REVISIONS_MAX;
    return newest > 0n ? String(newest - kept) : "";
  });
  const compact = async () => {
    await etcd("kv/compaction", { revision });
    props.onDone(`The history before revision ${formatCount(revision)} is compacted.`);
  };
  return (
    <Confirm
      title="Compact the history"
      verb="Compact"
      danger
      disabled={!/^[1-9]\d*$/.test(revision)}
      args={["compaction", revision]}
      action={compact}
      onClose={props.onClose}
    >
      <TextField label="Oldest revision to keep" value={revision} onChange={setRevision} />
      <p>
        Earlier revisions can never be read again, and watchers that still need them are canceled.
        Current values stay.
      </p>
    </Confirm>
  );
}

function Snapshot(props: UpkeepDialogProps) {
  const [file] = useState(
    () => `snapshot-${new Date().toISOString().slice(0, 19).replaceAll(":", "")}Z.db`,
  );
  // The command accepts only one endpoint.
  const endpoint = useFlags()
    .find((flag) => flag.startsWith("--endpoints="))
    ?.split(",")[0];
  const [received, setReceived] = useState<number>();
  const [abort] = useState(() => new AbortController());
  useEffect(() => () => abort.abort(), [abort]);
  const download = async () => {
    const blob = await snapshot(setReceived, abort.signal);
    const url = URL.createObjectURL(blob);
    Object.assign(document.createElement("a"), { href: url, download: file }).click();
    setTimeout(() => URL.revokeObjectURL(url), DOWNLOAD_START_MS);
    props.onDone(`Downloaded ${file}, ${formatBytes(blob.size)}.`);
  };
  return (
    <Confirm
      title="Download a snapshot"
      verb="Download"
      args={[endpoint ?? false, "snapshot", "save", file]}
      action={download}
      onClose={props.onClose}
    >
      <p>
        The file contains all values, including secrets. The browser holds it until it is complete,
        so use the command for several gigabytes.
      </p>
      {received !== undefined && <p class="muted">Received {formatBytes(received)}</p>}
    </Confirm>
  );
}
