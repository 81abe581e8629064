import type { ComponentChildren } from "preact";
import { useId, useLayoutEffect, useRef, useState } from "preact/hooks";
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
  // A browser closes the dialog at a second Escape, unless the key is intercepted.
  const onKeyDown = (event: KeyboardEvent) => event.key === "Escape" && cancel(event);
  return (
    <dialog
      ref={dialog}
      class={props.wide ? "wide" : ""}
      aria-labelledby={id}
      onCancel={cancel}
      onKeyDown={onKeyDown}
    >
      <h2 id={id}>{props.title}</h2>
      {props.children}
    </dialog>
  );
}

interface ConfirmProps extends DialogProps {
  /** The text of the button that confirms. */
  verb: string;
  /** Whether only the button confirms, and not Enter in an input. */
  danger?: boolean;
  /** Whether the inputs are incomplete. */
  disabled?: boolean;
  /** Whether the user has typed something. Escape then asks before it is lost. */
  hasDraft?: boolean;
  /** The equal `etcdctl` command, and its standard input. */
  args: Arguments;
  input?: string;
  /** Makes the change. The dialog closes unless this throws or returns `false`. */
  action: () => Promise<unknown>;
}

/** Asks before a change, and shows the equal command. The children explain it or are its inputs. */
export function Confirm(props: ConfirmProps) {
  const { busy, error, run } = useAction();
  const [asks, setAsks] = useState(false);
  const isOpen = useRef(true);
  useLayoutEffect(
    () => () => {
      isOpen.current = false;
    },
    [],
  );
  const submit = (event: Event) => {
    event.preventDefault();
    if (busy || props.disabled) return;
    run(async () => {
      // If the user has closed this dialog meanwhile, `onClose` could close the next one.
      if ((await props.action()) !== false && isOpen.current) props.onClose();
    });
  };
  // The key that has opened the dialog can still be down.
  const ignoreStrayEnter = (event: KeyboardEvent) => {
    if (event.key !== "Enter" || event.target instanceof HTMLTextAreaElement) return;
    const isOnButton = event.target instanceof HTMLButtonElement;
    if (event.repeat || (props.danger && !isOnButton)) event.preventDefault();
  };
  // The first click can have opened the dialog, or changed the number of keys in it.
  const ignoreSecondClick = (event: MouseEvent) => {
    if (event.detail > 1) event.preventDefault();
  };
  return (
    <Dialog
      title={props.title}
      wide={props.wide}
      onClose={props.hasDraft ? () => setAsks(true) : props.onClose}
    >
      <form class="stack" onSubmit={submit} onKeyDown={ignoreStrayEnter}>
        {props.children}
        <Command args={props.args} input={props.input} />
        <Failure error={error} />
        {error?.unavailable && (
          <Notice tone="warning">
            A change may have been applied. Check before you repeat it.
          </Notice>
        )}
        {asks && props.hasDraft && (
          <Notice tone="warning">
            Discard your changes?{" "}
            <Button small onClick={props.onClose}>
              Discard
            </Button>
          </Notice>
        )}
        <footer>
          <Button onClick={props.onClose}>{busy ? "Close" : "Cancel"}</Button>
          <Button
            type="submit"
            kind={props.danger ? "danger" : "primary"}
            disabled={props.disabled}
            aria-busy={busy}
            onClick={ignoreSecondClick}
          >
            {props.verb}
          </Button>
        </footer>
      </form>
    </Dialog>
  );
}
