// The URLs of the view Keys, and the levels of a key.

import { display, fromDisplay } from "../bytes";
import { href, type Params, useRoute } from "../router";

/**
 * `#/keys?search=/a/&key=/a/b&tab=history&rev=7&format=hex`. The tree shows the keys that begin
 * with `search`. Either `key` or `prefix` is selected; by default the prefix is the search.
 */
export interface Place {
  search: string;
  key: string | undefined;
  prefix: string;
  tab: "value" | "history";
  rev: string | undefined;
  format: string | undefined;
  /** The URL of another selection in the same tree. */
  select: (selection: Params) => string;
}

export function usePlace(): Place {
  const { params } = useRoute();
  const name = (param: string) => display(fromDisplay(params.get(param) ?? ""));
  const search = name("search");
  return {
    search,
    key: name("key") || undefined,
    prefix: params.has("prefix") ? name("prefix") : search,
    tab: params.get("tab") === "history" ? "history" : "value",
    rev: /^[1-9]\d{0,17}$/.exec(params.get("rev") ?? "")?.[0],
    format: params.get("format") ?? undefined,
    select: (selection) => href("keys", { search: search || undefined, ...selection }),
  };
}

/** A link from another view to a key. */
export function KeyLink({ name }: { name: Uint8Array }) {
  return (
    <a class="mono wrap" href={href("keys", { key: display(name) })}>
      {display(name)}
    </a>
  );
}

export const SEPARATOR = 0x2f;

/**
 * The prefixes of a name that are levels below its first `from` bytes. As in the call `tree`, the
 * first byte of a level does not end it.
 */
export function levelsOf(name: Uint8Array, from = 0): Uint8Array[] {
  const levels: Uint8Array[] = [];
  for (let end = name.indexOf(SEPARATOR, from + 1); end >= 0;) {
    levels.push(name.subarray(0, end + 1));
    end = name.indexOf(SEPARATOR, end + 2);
  }
  return levels;
}

/** A key or a prefix whose levels are links. */
export function Path(props: { name: Uint8Array; link: (prefix: string) => string }) {
  const levels = levelsOf(props.name).filter((level) => level.length < props.name.length);
  return (
    <span class="mono wrap">
      {levels.map((level, index) => (
        <a key={level.length} href={props.link(display(level))}>
          {display(level.subarray(levels[index - 1]?.length ?? 0))}
        </a>
      ))}
      {display(props.name.subarray(levels.at(-1)?.length ?? 0))}
    </span>
  );
}
