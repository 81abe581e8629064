// Creates or changes one key by compare-and-swap.

import { useContext, useMemo, useState } from "preact/hooks";
import { display, equal, fromDisplay, toText } from "../bytes";
import { useInfo } from "../session";
import { Button, Checkbox, Confirm, Dialog, Field, Notice, SelectField, TextField } from "../ui";
import { bytesOf, type Draft, draftOf, toHex } from "./formats";
import { parseJson } from "./json";
import { isSecret } from "./kubernetes";
import { read, swap, swapScript, type Version } from "./kv";
import { covers, ofKey } from "./ranges";
import { Concealed, Difference, Revealed } from "./Value";

interface EditorProps {
  /** The key. That of a new key is a proposal. */
  name: Uint8Array;
  /** The version that the user edits, or `null` for a new key. */
  base: Version | null;
  onWritten: (key: Uint8Array) => void;
  onClose: () => void;
}

export function Editor(props: EditorProps) {
  const { revealed } = useContext(Revealed);
  if (revealed || !props.base || !isSecret(props.base)) return <Form {...props} />;
  return (
    <Dialog title="Edit key" onClose={props.onClose}>
      <Concealed values={[props.base]}>{null}</Concealed>
      <footer>
        <Button onClick={props.onClose}>Cancel</Button>
      </footer>
    </Dialog>
  );
}

/** Shows what another client has done to a key since the user saw it. */
export function Conflict({ seen, found }: { seen: Version | null; found: Version | null }) {
  const outer = useContext(Revealed);
  const [revealed, setRevealed] = useState(false);
  const what = !found
    ? "Another client has deleted the key."
    : seen
      ? `Another client has changed the key at revision ${found.modified}.`
      : "The key already exists.";
  return (
    <Revealed.Provider
      value={{ revealed: revealed || outer.revealed, reveal: () => setRevealed(true) }}
    >
      <Notice tone="danger">
        <strong>Conflict.</strong> {what} Your change was not applied.
      </Notice>
      {found && <Difference before={seen} after={found} />}
    </Revealed.Provider>
  );
}

function Form({ name, base, onWritten, onClose }: EditorProps) {
  const info = useInfo();
  const [keyText, setKeyText] = useState(display(name));
  const [draft, setDraft] = useState(() => draftOf(base?.value ?? new Uint8Array()));
  const [last, setConflict] = useState<{
    keyText: string;
    found: Version | null;
    accepted: boolean;
  }>();
  // The user can rename a new key, also while it is being saved.
  const conflict = last?.keyText === keyText ? last : undefined;
  const key = fromDisplay(keyText);
  const value = useMemo(() => bytesOf(draft), [draft]);
  const expected = conflict?.accepted ? conflict.found : base;
  const change = { key, expected, value: value ?? new Uint8Array() };
  // The comparison needs the permission to read.
  const isPermitted = covers(info.writable, ofKey(key)) && covers(info.readable, ofKey(key));
  const save = async () => {
    if (await swap(change)) return onWritten(key);
    setConflict({ keyText, found: await read(key), accepted: false });
    return false;
  };
  const keyHint =
    isPermitted || key.length === 0
      ? "Write other bytes as \\x00, and a backslash as \\\\."
      : "Your user may not read and write this key.";
  return (
    <Confirm
      wide
      title={base ? "Edit key" : "New key"}
      verb={conflict?.accepted && expected ? "Overwrite" : expected ? "Save" : "Create"}
      disabled={!value || key.length === 0 || !isPermitted || conflict?.accepted === false}
      args={["txn"]}
      input={swapScript(change)}
      action={save}
      hasDraft={!value || !equal(value, base?.value ?? new Uint8Array()) || !equal(key, name)}
      onClose={onClose}
    >
      {base ? (
        <p class="mono">{keyText}</p>
      ) : (
        <TextField label="Key" value={keyText} onChange={setKeyText} hint={keyHint} />
      )}
      <ValueField draft={draft} value={value} base={base} onChange={setDraft} />
      {conflict && (
        <>
          <Conflict seen={base} found={conflict.found} />
          <Checkbox
            label={conflict.found ? "Replace that value with mine" : "Create the key again"}
            checked={conflict.accepted}
            onChange={(accepted) => setConflict({ ...conflict, accepted })}
          />
        </>
      )}
      {base?.lease && conflict && !conflict.found?.lease && (
        <Notice tone="warning">The key has lost its lease. Your value would never expire.</Notice>
      )}
      <p>
        {expected
          ? `This changes 1 key, unless it has changed since revision ${expected.modified}.`
          : "This creates 1 key, unless it exists."}
        {expected?.lease && " The key keeps its lease."}
      </p>
    </Confirm>
  );
}

function ValueField(props: {
  draft: Draft;
  value: Uint8Array | undefined;
  base: Version | null;
  onChange: (draft: Draft) => void;
}) {
  const { draft, value, base, onChange } = props;
  const wasJson = useMemo(() => base && parseJson(toText(base.value) ?? ""), [base]);
  const breaksJson = wasJson && value && !parseJson(toText(value) ?? "");
  const encodings: [Draft["encoding"], string][] = [["hex", "Hex"]];
  const asText = draft.encoding === "hex" ? value && draftOf(value).encoding : draft.encoding;
  if (asText === "text") encodings.unshift([asText, "Text"]);
  if (asText === "crlf") encodings.unshift([asText, "Text with CRLF"]);
  const convert = (encoding: Draft["encoding"]) => {
    if (value) onChange(encoding === "hex" ? { encoding, text: toHex(value) } : draftOf(value));
  };
  return (
    <>
      <Field label="Value">
        <textarea
          rows={10}
          spellcheck={false}
          autocapitalize="off"
          value={draft.text}
          onInput={(event) => onChange({ ...draft, text: event.currentTarget.value })}
        />
      </Field>
      <div class="row">
        <SelectField
          label="Edit as"
          value={draft.encoding}
          options={encodings}
          onChange={convert}
        />
      </div>
      {!value && <Notice tone="warning">Write each byte as two hexadecimal digits.</Notice>}
      {breaksJson && <Notice tone="warning">The old value is JSON, and the new one is not.</Notice>}
      {base?.object?.description && (
        <Notice tone="warning">
          Kubernetes does not validate this change. Use kubectl if the API server runs.
        </Notice>
      )}
    </>
  );
}
