// Deletes a key or a prefix, after a confirmation with the number of keys.

import { useState } from "preact/hooks";
import { etcd } from "../api/client";
import { display, prefixRange } from "../bytes";
import { useLoad } from "../hooks";
import { Checkbox, Command, Confirm, Loaded, Notice, operands, plural, TextField } from "../ui";
import { Conflict } from "./Editor";
import {
  countPrefix,
  type Deletion,
  deleteUnchanged,
  read,
  swap,
  swapScript,
  type Version,
} from "./kv";

interface DeleteProps {
  onWritten: () => void;
  onClose: () => void;
}

export function DeleteKey({ base, onWritten, onClose }: DeleteProps & { base: Version }) {
  const [conflict, setConflict] = useState<{ found: Version | null; accepted: boolean }>();
  const expected = (conflict?.accepted && conflict.found) || base;
  const change = { key: base.key, expected };
  const remove = async () => {
    if (await swap(change)) return onWritten();
    setConflict({ found: await read(base.key), accepted: false });
    return false;
  };
  return (
    <Confirm
      danger
      title="Delete key"
      verb="Delete 1 key"
      disabled={conflict?.accepted === false}
      args={["txn"]}
      input={swapScript(change)}
      action={remove}
      onClose={onClose}
    >
      <p class="mono">{display(base.key)}</p>
      {conflict && <Conflict seen={base} found={conflict.found} />}
      {conflict?.found && (
        <Checkbox
          label="Delete that value"
          checked={conflict.accepted}
          onChange={(accepted) => setConflict({ ...conflict, accepted })}
        />
      )}
      <p>This deletes 1 key, unless it has changed since revision {expected.modified}.</p>
    </Confirm>
  );
}

/** To delete more keys than fit on a screen, the user has to type the prefix. */
const CLICK_KEYS_MAX = 20;

interface DeletePrefixProps {
  prefix: Uint8Array;
  onDeleted: (deletion: Deletion) => void;
  onClose: () => void;
}

export function DeletePrefix({ prefix, onDeleted, onClose }: DeletePrefixProps) {
  const name = display(prefix);
  const [conflicts, setConflicts] = useState(0);
  const [isForced, setForced] = useState(false);
  const [typed, setTyped] = useState("");
  const count = useLoad((signal) => countPrefix(prefix, signal), [name, conflicts]);
  const keys = count.data?.keys ?? 0;
  const remove = async () => {
    if (!count.data) return false;
    const deletion = isForced
      ? await etcd<Deletion>("kv/deleterange", prefixRange(prefix))
      : await deleteUnchanged(prefix, count.data.revision);
    if (deletion) return onDeleted(deletion);
    setConflicts(conflicts + 1);
    return false;
  };
  return (
    <Confirm
      danger
      title="Delete prefix"
      verb={count.data ? `Delete ${plural(keys, "key")}` : "Delete"}
      disabled={keys === 0 || (keys > CLICK_KEYS_MAX && typed !== name)}
      args={["del", "--prefix", ...operands(prefix)]}
      action={remove}
      onClose={onClose}
    >
      <p class="mono">{name}</p>
      {conflicts > 0 && (
        <>
          <Notice tone="danger">
            <strong>Conflict.</strong> Another client has written keys with this prefix. Nothing was
            deleted, and the keys were counted again.
          </Notice>
          <Checkbox
            label="Also delete keys that are written after this count"
            checked={isForced}
            onChange={setForced}
          />
        </>
      )}
      <Loaded load={count}>
        {({ revision }) => (
          <p>
            This deletes <strong>{plural(keys, "key")}</strong>
            {isForced
              ? ", and all that are created meanwhile."
              : `, unless a key with this prefix was written after revision ${revision}. The command below does not check that.`}
          </p>
        )}
      </Loaded>
      {keys > CLICK_KEYS_MAX && (
        <TextField label="Type the prefix to confirm" value={typed} onChange={setTyped} />
      )}
    </Confirm>
  );
}

/** Shows the command that restores the keys of a deleted prefix. */
export function UndoDeletion({ prefix, deletion }: { prefix: Uint8Array; deletion: Deletion }) {
  // A deletion of no keys creates no revision, so there is nothing to undo.
  if (!deletion.deleted) return null;
  const flags = [`--undo-rev=${deletion.header.revision}`, "--include-leased", "--prefix"];
  return (
    <>
      <Notice>
        Deleted {plural(deletion.deleted, "key")}. Until the next compaction, this command restores
        them, except for keys that were written again, or whose lease has ended:
      </Notice>
      <Command args={["rollback", ...flags, ...operands(prefix)]} />
    </>
  );
}
