import type { ComponentChildren } from "preact";
import { useState } from "preact/hooks";
import { Button } from "../ui";

/** A button that opens a dialog. */
export function ChangeButton(props: {
  text: string;
  /** What the change applies to, for screen readers. */
  subject?: string;
  children: (close: () => void) => ComponentChildren;
}) {
  const [open, setOpen] = useState(false);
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
