// Values and their differences. These components hide secrets, so all views show values with them.

import { structuredPatch } from "diff";
import { type ComponentChildren, createContext } from "preact";
import { useContext, useMemo, useState } from "preact/hooks";
import { equal } from "../bytes";
import { Button, Empty, plural } from "../ui";
import { type Content, type Format, formatsOf, render } from "./formats";
import { isSecret } from "./kubernetes";

type Shown = Content & { key: Uint8Array };

/** Whether the user has asked for the secret of the selected key. This is never part of a URL. */
export const Revealed = createContext({ revealed: false, reveal: () => {} });

/** Shows its children, unless one of the values is a secret that the user has not asked for. */
export function Concealed(props: { values: (Shown | null)[]; children: ComponentChildren }) {
  const { revealed, reveal } = useContext(Revealed);
  if (revealed || !props.values.some((shown) => shown && isSecret(shown))) return props.children;
  return (
    <Empty>
      This value is a secret.{" "}
      <Button small onClick={reveal}>
        Show secret
      </Button>
    </Empty>
  );
}

export function Value({ shown, format }: { shown: Shown; format: Format }) {
  const lines = useMemo(() => render(shown, format).split("\n"), [shown, format]);
  if (shown.value.length === 0) return <Empty>The value is empty.</Empty>;
  const line = (text: string) => <div>{format === "text" ? text : highlighted(text)}</div>;
  return (
    <Concealed values={[shown]}>
      <Lines label="Value" kind={format === "hex" ? "hex" : "numbered"} lines={lines} line={line} />
    </Concealed>
  );
}

/** The lines that differ. `null` stands for a key that does not exist. */
export function Difference({ before, after }: { before: Shown | null; after: Shown | null }) {
  const lines = useMemo(() => differences(before, after), [before, after]);
  if (before && after && equal(before.value, after.value)) {
    return <Empty>The value is the same.</Empty>;
  }
  const line = (text: string) => <div class={LINE_CLASSES[text.charAt(0)]}>{text}</div>;
  return (
    <Concealed values={[before, after]}>
      <Lines label="Differences" kind="difference" lines={lines} line={line} />
    </Concealed>
  );
}

/** A value of 1.5 MiB has 100,000 lines in hex. A browser lays out this many without delay. */
const PAGE_LINES = 2000;

/** Finding differences takes time with the square of their number. Beyond it, all lines differ. */
const EDITS_MAX = 1000;

const LINE_CLASSES: Record<string, string> = { "+": "added", "-": "removed", "@": "hunk" };

function Lines(props: {
  label: string;
  kind: string;
  lines: string[];
  line: (text: string) => ComponentChildren;
}) {
  const [limit, setLimit] = useState(PAGE_LINES);
  const rest = props.lines.length - limit;
  return (
    // biome-ignore lint/a11y/noNoninteractiveTabindex: the keyboard must be able to scroll it
    <section class={`lines mono ${props.kind}`} aria-label={props.label} tabIndex={0}>
      {props.lines.slice(0, limit).map(props.line)}
      {rest > 0 && (
        <Button small onClick={() => setLimit(2 * limit)}>
          Show more ({plural(rest, "line")} left)
        </Button>
      )}
    </section>
  );
}

/** Colors the name of a field in a line of JSON or YAML. */
function highlighted(line: string): ComponentChildren {
  const [, indent, name] = /^([ -]*)("[^"]*"|[\w./][^\s"]*):(?: |$)/.exec(line) ?? [];
  if (indent === undefined || name === undefined) return line;
  return (
    <>
      {indent}
      <span class="name">{name}</span>
      {line.slice(indent.length + name.length)}
    </>
  );
}

function differences(before: Shown | null, after: Shown | null): string[] {
  const [preferred] = formatsOf(...[before, after].filter((side) => side !== null));
  // Two values can look the same in a format, for example if only their indentation differs.
  const closer = preferred === "kubernetes" ? "yaml" : "text";
  for (const format of [preferred, closer, "hex"] as const) {
    const [old = "", now = ""] = [before, after].map((side) =>
      side ? `${render(side, format)}\n` : "",
    );
    if (old === now) continue;
    const options = { context: 3, maxEditLength: EDITS_MAX };
    const patch = structuredPatch("", "", old, now, undefined, undefined, options);
    if (!patch) return [...marked("-", old), ...marked("+", now)];
    return patch.hunks.flatMap((hunk) => [`@@ line ${hunk.newStart}`, ...hunk.lines]);
  }
  return [];
}

function marked(sign: string, text: string): string[] {
  const lines = text.split("\n").slice(0, -1);
  return lines.map((line) => sign + line);
}
