// The live changes below a prefix.

import { useState } from "preact/hooks";
import { display, fromBase64 } from "../bytes";
import { Badge, Button, Command, formatTime, Notice, Panel, Table } from "../ui";
import { previewOf } from "./formats";
import { usePlace } from "./place";
import { ofPrefix } from "./ranges";
import { useWatch, type Watch, type WatchEvent } from "./watch";

export function Changes(props: { prefix: Uint8Array; onEvents: (events: WatchEvent[]) => void }) {
  const place = usePlace();
  const [changes, setChanges] = useState<Change[]>([]);
  const watch = useWatch(ofPrefix(props.prefix), (events) => {
    const added = events.slice(-CHANGES_MAX).map(summarize).reverse();
    setChanges((old) => [...added, ...old].slice(0, CHANGES_MAX));
    props.onEvents(events);
  });
  if (watch.state === "off") return null;
  const link = ({ key, kind, revision }: Change) => {
    const rev = kind === "deleted" ? String(BigInt(revision) - 1n) : revision;
    return (
      <a class="mono wrap" href={place.select({ key, tab: "history", rev })}>
        {key}
      </a>
    );
  };
  return (
    <Panel title="Live changes" actions={<WatchControl watch={watch} />}>
      <WatchProblem watch={watch} />
      {watch.hasGap && <Notice>The watch was interrupted, so this list can lack changes.</Notice>}
      <div class="changes">
        <Table
          label="Live changes"
          stacks
          rows={changes}
          rowKey={({ revision, key }) => `${revision} ${key}`}
          empty="No change has arrived since you selected this prefix."
          columns={[
            { title: "Received", cell: ({ at }) => <span class="muted">{formatTime(at)}</span> },
            { title: "Revision", right: true, cell: ({ revision }) => revision },
            { title: "Change", cell: ({ kind }) => <Badge tone={TONES[kind]}>{kind}</Badge> },
            { title: "Key", cell: link },
            { title: "Value", cell: ({ preview }) => <div class="preview clip">{preview}</div> },
          ]}
        />
      </div>
      <div class="padded">
        {/* For `watch`, two dashes begin a program to run, so they cannot protect such a prefix. */}
        {!display(props.prefix).startsWith("-") && (
          <Command args={["watch", "--prefix", props.prefix]} />
        )}
      </div>
    </Panel>
  );
}

export function WatchControl({ watch }: { watch: Watch }) {
  if (watch.state === "off") return null;
  const isPaused = watch.state === "paused" || watch.state === "flooded";
  const tone = watch.state === "live" ? "good" : watch.state === "failed" ? "warning" : "neutral";
  return (
    <>
      <Badge tone={tone}>{isPaused ? "paused" : watch.state}</Badge>
      <Button small kind="quiet" onClick={watch.toggle}>
        {isPaused ? "Resume" : "Pause"}
      </Button>
    </>
  );
}

export function WatchProblem({ watch }: { watch: Watch }) {
  if (watch.state === "flooded") {
    return (
      <Notice tone="warning">Paused, because more changes arrive than a page can show.</Notice>
    );
  }
  if (watch.state !== "failed") return null;
  return <Notice tone="warning">Changes do not arrive: {watch.error}. Retrying.</Notice>;
}

/** The list keeps the newest changes, a few screens of them. */
const CHANGES_MAX = 200;

const TONES = { created: "good", changed: "accent", deleted: "danger" } as const;

interface Change {
  at: number;
  revision: string;
  kind: keyof typeof TONES;
  key: string;
  preview: string;
}

function summarize({ type, kv }: WatchEvent): Change {
  const kind = type === "DELETE" ? "deleted" : kv.version === "1" ? "created" : "changed";
  const key = fromBase64(kv.key);
  const preview = kind === "deleted" ? "" : previewOf(key, fromBase64(kv.value));
  return { at: Date.now(), revision: kv.mod_revision, kind, key: display(key), preview };
}
