import { useEffect, useRef, useState } from "preact/hooks";
import { quote } from "../bytes";
import { useInfo } from "../session";
import { Button } from "./controls";

/** The arguments of `etcdctl`, not yet quoted. Those that are `false` are omitted. */
export type Arguments = readonly (string | Uint8Array | false)[];

/** Keys and names as arguments. If one of them looks like a flag, `--` precedes them. */
export function operands(...words: (string | Uint8Array)[]): Arguments {
  const dashed = words.some((word) => word[0] === "-" || word[0] === 0x2d);
  return [dashed && "--", ...words];
}

/** How long the button says that it has copied. */
const COPIED_MS = 1500;

/** The `etcdctl` command with these arguments for this cluster. `input` is its standard input. */
export function Command(props: { args: Arguments; input?: string }) {
  const words = [...useInfo().etcdctl_flags, ...props.args].filter((word) => word !== false);
  const line = `etcdctl ${words.map(quote).join(" ")}`;
  if (props.input === undefined) return <Copyable text={line} />;
  let end = "EOF";
  while (props.input.includes(end)) end += "_";
  return <Copyable text={`${line} <<'${end}'\n${props.input}\n${end}`} />;
}

/** Text for a terminal, with a button that copies it. */
export function Copyable(props: { text: string }) {
  const code = useRef<HTMLElement>(null);
  const [done, setDone] = useState<string>();
  useEffect(() => {
    const timer = done && setTimeout(() => setDone(undefined), COPIED_MS);
    return () => clearTimeout(timer || undefined);
  }, [done]);
  const copy = async () => {
    try {
      await navigator.clipboard.writeText(props.text);
      setDone("Copied");
    } catch {
      // Browsers offer the clipboard only over HTTPS and on loopback.
      if (code.current) getSelection()?.selectAllChildren(code.current);
      setDone("Selected");
    }
  };
  return (
    <div class="command">
      <code ref={code}>{props.text}</code>
      <Button kind="quiet" small onClick={copy}>
        {done ?? "Copy"}
      </Button>
    </div>
  );
}
