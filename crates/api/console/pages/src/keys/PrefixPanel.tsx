// The selected prefix: its size, its actions and its live changes.

import { useState } from "preact/hooks";
import { call } from "../api/client";
import { display, fromDisplay, toBase64 } from "../bytes";
import { useLoad } from "../hooks";
import { href } from "../router";
import { useInfo } from "../session";
import { Button, Command, formatSize, formatTime, Loaded, operands, Panel, plural } from "../ui";
import { Changes } from "./Changes";
import { DeletedKeys } from "./DeletedKeys";
import { DeletePrefix, UndoDeletion } from "./deletion";
import { Editor } from "./Editor";
import type { Deletion } from "./kv";
import { Path, usePlace } from "./place";
import { clip, covers, ofPrefix } from "./ranges";
import type { WatchEvent } from "./watch";

export interface SelectionProps {
  /** The key or the prefix, as `display` writes it. */
  name: string;
  /** Called after the user has changed keys. */
  onWritten: () => void;
  onEvents: (events: WatchEvent[]) => void;
}

interface PrefixPanelProps extends SelectionProps {
  /** The user's last deletion of this prefix. */
  deletion: Deletion | undefined;
  onDeleted: (deletion: Deletion) => void;
}

export function PrefixPanel({ name, deletion, onDeleted, onWritten, onEvents }: PrefixPanelProps) {
  const info = useInfo();
  const place = usePlace();
  const [dialog, setDialog] = useState<"create" | "delete">();
  const prefix = fromDisplay(name);
  const request = { entries: [{ name: toBase64(prefix), is_prefix: true }], within: info.readable };
  const sizes = useLoad((signal) => call("sizes", request, signal), [name, info.readable]);

  const interval = ofPrefix(prefix);
  const writable = info.mode === "snapshot" ? [] : info.writable;
  const firstWritable = clip(interval, writable)[0]?.start;
  const isReadable = covers(info.readable, interval);
  const mayDelete = name !== "" && isReadable && covers(writable, interval);
  const close = () => setDialog(undefined);
  const written = () => {
    sizes.reload();
    onWritten();
  };
  const created = (key: Uint8Array) => {
    written();
    location.assign(place.select({ key: display(key) }));
  };
  const deleted = (result: Deletion) => {
    onDeleted(result);
    written();
  };
  const all = isReadable ? "All keys" : "Your keys";
  const actions = (
    <>
      {firstWritable && <Button onClick={() => setDialog("create")}>New key</Button>}
      {mayDelete && <Button onClick={() => setDialog("delete")}>Delete prefix</Button>}
    </>
  );
  return (
    <>
      <Panel
        title={name ? <Path name={prefix} link={(prefix) => place.select({ prefix })} /> : all}
        actions={actions}
      >
        <div class="stack padded">
          <Loaded load={sizes}>
            {({ sizes: [size] }) => (
              <p class="row">
                <strong>{size && `${plural(size.keys, "key")}, ${formatSize(size)}`}</strong>
                <span class="grow muted">at {formatTime(sizes.loadedAt ?? 0)}</span>
                <a href={href("usage", { prefix: name })}>Show usage</a>
              </p>
            )}
          </Loaded>
          <Command args={["tree", ...operands(prefix)]} />
          {deletion && <UndoDeletion prefix={prefix} deletion={deletion} />}
        </div>
      </Panel>
      {isReadable && info.mode !== "snapshot" && <DeletedKeys prefix={prefix} />}
      <Changes prefix={prefix} onEvents={onEvents} />
      {dialog === "create" && (
        <Editor name={firstWritable ?? prefix} base={null} onWritten={created} onClose={close} />
      )}
      {dialog === "delete" && <DeletePrefix prefix={prefix} onDeleted={deleted} onClose={close} />}
    </>
  );
}
