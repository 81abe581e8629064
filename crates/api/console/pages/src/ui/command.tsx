import { useEffect, useRef, useState } from "preact/hooks";
import { loginName } from "../api/client";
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

/** The flags that lead `etcdctl` to this cluster, as the user of the page. */
export function useFlags(): string[] {
  const flags = useInfo().etcdctl_flags;
  const user = loginName();
  if (user === undefined) return flags;
  return [...flags.filter((flag) => !flag.startsWith("--user=")), `--user=${user}`];
}

/**
 * Whether a shell can pass these arguments. It cuts an argument at a zero byte, so `del --prefix`
 * would delete a shorter prefix.
 */
export function canPass(args: Arguments): boolean {
  return !args.some(
    (word) => word && (typeof word === "string" ? word.includes("\0") : word.includes(0)),
  );
}

/** If the first argument names endpoints, they replace those of `flags`. */
export function commandLine(flags: string[], args: Arguments): string {
  const isEndpoints = (word: unknown) =>
    typeof word === "string" && word.startsWith("--endpoints=");
  const kept = isEndpoints(args[0]) ? flags.filter((flag) => !isEndpoints(flag)) : flags;
  const words = [...kept, ...args].filter((word) => word !== false);
  return ["etcdctl", ...words.map(quote)].join(" ");
}

/** Adds the flags to each `etcdctl` in a line of the shell, such as a remedy of `doctor`. */
export function withFlags(flags: string[], line: string): string {
  // Quoted text, such as a key, is matched so that it stays as it is.
  return line.replace(/\\.|'[^']*'|(?<=^|&& )etcdctl(?= )/g, (found, at: number) => {
    if (found !== "etcdctl") return found;
    const hasEndpoints = line.slice(at).split(" && ")[0]?.includes(" --endpoints=");
    const kept = flags.filter((flag) => !hasEndpoints || !flag.startsWith("--endpoints="));
    return commandLine(kept, []);
  });
}

/** Adds the flags to the commands between the backticks of a text. */
export function withFlagsInText(flags: string[], text: string): string {
  return text.replace(/`([^`]*)`/g, (_, line: string) => `\`${withFlags(flags, line)}\``);
}

/** The `etcdctl` command with these arguments for this cluster. `input` is its standard input. */
export function Command(props: { args: Arguments; input?: string }) {
  const line = commandLine(useFlags(), props.args);
  if (!canPass(props.args)) {
    return <p class="muted">There is no equal command, because a shell cannot pass a zero byte.</p>;
  }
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
      <code ref={code}>{withWholeFlags(props.text)}</code>
      <Button kind="quiet" small onClick={copy}>
        {done ?? "Copy"}
      </Button>
    </div>
  );
}

/** A browser would break a line after the dashes of a flag. */
function withWholeFlags(text: string) {
  const parts = text.split(/(?<= )(--[a-z]\S*)/);
  return parts.map((part, index) =>
    index % 2 ? (
      <span key={index} class="flag">
        {part}
      </span>
    ) : (
      part
    ),
  );
}
