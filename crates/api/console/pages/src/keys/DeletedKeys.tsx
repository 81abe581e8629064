// The keys with a prefix that were deleted since the last compaction.

import { useState } from "preact/hooks";
import { display, fromBase64 } from "../bytes";
import { Button, Command, Notice, operands, Panel } from "../ui";
import { before, DELETIONS_MAX, useDeletions } from "./deleted";
import { usePlace } from "./place";
import { ofPrefix } from "./ranges";
import { useTimes } from "./times";

/** The search reads the member's whole history, so it starts only on request. */
export function DeletedKeys({ prefix }: { prefix: Uint8Array }) {
  const place = usePlace();
  const [isOpen, setOpen] = useState(false);
  const { found, error } = useDeletions(isOpen ? ofPrefix(prefix) : undefined);
  const timeOf = useTimes(found.map((deletion) => deletion.mod_revision));
  const toggle = (
    <Button onClick={() => setOpen(!isOpen)}>{isOpen ? "Hide" : "Find deleted keys"}</Button>
  );
  return (
    <Panel title="Deleted keys" actions={toggle}>
      {isOpen && error && <Notice tone="warning">No history: {error.message}</Notice>}
      {isOpen && (
        <nav class="stack padded" aria-label="Deleted keys">
          {found.map(({ key, mod_revision: revision }) => {
            const name = display(fromBase64(key));
            return (
              <p key={`${revision} ${key}`}>
                <a href={place.select({ key: name, tab: "history", rev: before(revision) })}>
                  {name}
                </a>{" "}
                <small class="muted">
                  revision {revision} {timeOf(revision)}
                </small>
              </p>
            );
          })}
          {found.length === 0 && <p class="muted">None found so far since the last compaction.</p>}
          {found.length === DELETIONS_MAX && <p class="muted">These are only the newest ones.</p>}
          <Command args={["history", "--prefix", ...operands(prefix)]} />
        </nav>
      )}
    </Panel>
  );
}
