import type { ComponentChildren } from "preact";
import { useState } from "preact/hooks";
import { useInfo } from "../session";
import { Button } from "../ui";

/** A button that opens a dialog. It is missing for a file, because a file cannot change. */
export function ChangeButton(props: {
  text: string;
  /** What the change applies to, for screen readers. */
  subject?: string;
  children: (close: () => void) => ComponentChildren;
}) {
  const [open, setOpen] = useState(false);
  if (useInfo().mode === "snapshot") return null;
  const label = props.subject === undefined ? undefined : `${props.text}: ${props.subject}`;
  return (
    <>
      <Button small aria-label={label} onClick={() => setOpen(true)}>
        {props.text}
      </Button>
      {open && props.children(() => setOpen(false))}
    </>
  );
}
