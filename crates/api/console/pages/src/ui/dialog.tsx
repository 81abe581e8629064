import type { ComponentChildren } from "preact";
import { useId, useLayoutEffect, useRef } from "preact/hooks";
import { useAction } from "../hooks";
import { type Arguments, Command } from "./command";
import { Button, Notice } from "./controls";
import { Failure } from "./loaded";

interface DialogProps {
  title: string;
  wide?: boolean;
  onClose: () => void;
  children?: ComponentChildren;
}

/** A modal dialog that is open while it is rendered. Escape calls `onClose`. */
export function Dialog(props: DialogProps) {
  const dialog = useRef<HTMLDialogElement>(null);
  const id = useId();
  useLayoutEffect(() => {
    const element = dialog.current;
    element?.showModal();
    // Without an input, the focus goes to a button that changes nothing.
    const first = element?.querySelector<HTMLElement>("input, textarea, select, footer button");
    first?.focus();
    // Closing returns the focus to the button that opened the dialog.
    return () => element?.close();
  }, []);
  const cancel = (event: Event) => {
    event.preventDefault();
    props.onClose();
  };
  return (
    <dialog ref={dialog} class={props.wide ? "wide" : ""} aria-labelledby={id} onCancel={cancel}>
      <h2 id={id}>{props.title}</h2>
      {props.children}
    </dialog>
  );
}

interface ConfirmProps extends DialogProps {
  /** The text of the button that confirms. */
  verb: string;
  danger?: boolean;
  /** Whether the inputs are incomplete. */
  disabled?: boolean;
  /** The equal `etcdctl` command, and its standard input. */
  args: Arguments;
  input?: string;
  /** Makes the change. The dialog closes unless this throws or returns `false`. */
  action: () => Promise<unknown>;
}

/** Asks before a change, and shows the equal command. The children explain it or are its inputs. */
export function Confirm(props: ConfirmProps) {
  const { busy, error, run } = useAction();
  const submit = (event: Event) => {
    event.preventDefault();
    if (busy || props.disabled) return;
    run(async () => {
      if ((await props.action()) !== false) props.onClose();
    });
  };
  return (
    <Dialog title={props.title} wide={props.wide} onClose={props.onClose}>
      <form class="stack" onSubmit={submit}>
        {props.children}
        <Command args={props.args} input={props.input} />
        <Failure error={error} />
        {error?.unavailable && (
          <Notice tone="warning">
            A change may have been applied. Check before you repeat it.
          </Notice>
        )}
        <footer>
          <Button onClick={props.onClose}>{busy ? "Close" : "Cancel"}</Button>
          <Button
            type="submit"
            kind={props.danger ? "danger" : "primary"}
            disabled={props.disabled}
            aria-busy={busy}
          >
            {props.verb}
          </Button>
        </footer>
      </form>
    </Dialog>
  );
}
