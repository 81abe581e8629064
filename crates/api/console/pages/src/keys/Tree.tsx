// The tree of keys. Only the visible rows are elements.

import { useEffect, useId, useLayoutEffect, useRef, useState } from "preact/hooks";
import { display } from "../bytes";
import { useExtent } from "../hooks";
import { Empty, formatCount, formatSize, Notice } from "../ui";
import { Matches } from "./Matches";
import { itemId, type Outline, type Row } from "./outline";
import { usePlace } from "./place";

/** The height of a row in keys.css. */
const ROW_PIXELS = 26;

/** Rows above and below the window, so that scrolling shows no gap. */
const SPARE_ROWS = 8;

export function Tree({ outline }: { outline: Outline }) {
  const place = usePlace();
  const selected = place.key ? itemId(place.key, "key") : itemId(place.prefix, "prefix");
  const [cursor, setCursor] = useState(selected);
  const [scrolled, setScrolled] = useState(0);
  const element = useRef<HTMLDivElement>(null);
  const cursorId = useId();
  const { height } = useExtent(element);
  const pageRows = Math.ceil(height / ROW_PIXELS);

  const rows = outline.rows();
  const found = rows.findIndex((row) => row.id === cursor);
  const at = Math.max(found, 0);
  const top = Math.min(Math.floor(scrolled / ROW_PIXELS), rows.length - pageRows);
  const first = Math.max(top - SPARE_ROWS, 0);
  const shown = rows.slice(first, first + pageRows + 2 * SPARE_ROWS);

  useEffect(() => setCursor(selected), [selected]);
  useEffect(() => outline.show(shown.flatMap((row) => row.item ?? [])));
  // The index is no input, because new rows must not scroll the tree.
  useLayoutEffect(() => {
    if (element.current && found >= 0) scrollToRow(element.current, found);
  }, [cursor, found >= 0]);

  const activate = ({ id, item, level }: Row) => {
    // The next page appears in the place of this row, so the cursor waits before it.
    setCursor(item ? id : (level.items.at(-1)?.id ?? level.id));
    if (!item) return outline.load(level);
    const name = display(item.name);
    if (!item.entry.is_prefix) return location.assign(place.select({ key: name }));
    if (!outline.isOpen(item)) outline.open(item.name);
    else if (id === selected) outline.close(item.name);
    location.assign(place.select({ prefix: name }));
  };
  const onKeyDown = (event: KeyboardEvent) => {
    const row = rows[at];
    if (!row || event.altKey || event.ctrlKey || event.metaKey) return;
    const target =
      event.key === "Enter" || event.key === " "
        ? at
        : move(outline, rows, at, event.key, pageRows);
    if (target === undefined) return;
    event.preventDefault();
    setCursor((rows[Math.max(0, Math.min(target, rows.length - 1))] ?? row).id);
    if (event.key === "Enter" || event.key === " ") activate(row);
  };

  return (
    <>
      {outline.sizeError && <Notice tone="warning">No sizes: {outline.sizeError.message}</Notice>}
      {rows.length === 0 &&
        (place.search ? <Matches text={place.search} /> : <Empty>No keys.</Empty>)}
      <div
        ref={element}
        class="tree"
        role="tree"
        aria-label="Keys"
        tabIndex={0}
        aria-activedescendant={at >= first && at < first + shown.length ? cursorId : undefined}
        onKeyDown={onKeyDown}
        onScroll={(event) => setScrolled(event.currentTarget.scrollTop)}
      >
        <div style={{ height: pixels(rows.length), paddingTop: pixels(first) }}>
          {shown.map((row, index) => (
            <TreeRow
              key={row.id}
              outline={outline}
              row={row}
              cursorId={first + index === at ? cursorId : undefined}
              isSelected={row.id === selected}
              onClick={() => activate(row)}
            />
          ))}
        </div>
      </div>
    </>
  );
}

function TreeRow(props: {
  outline: Outline;
  row: Row;
  /** Set for the row that the keyboard acts on. */
  cursorId: string | undefined;
  isSelected: boolean;
  onClick: () => void;
}) {
  const { outline, row } = props;
  const { item, level } = row;
  const isOpen = item?.entry.is_prefix ? outline.isOpen(item) : undefined;
  const size = item && outline.sizeOf(item);
  const onClick = (event: MouseEvent) => {
    const isArrow = event.target instanceof Element && event.target.matches(".arrow");
    if (!(isArrow && item?.entry.is_prefix)) props.onClick();
    else if (isOpen) outline.close(item.name);
    else outline.open(item.name);
  };
  const end = level.error ? `Retry: ${level.error.message}` : level.busy ? "Loading…" : "Show more";
  return (
    // biome-ignore lint/a11y/useFocusableInteractive lint/a11y/useKeyWithClickEvents: the tree has the focus
    <div
      id={props.cursorId}
      role="treeitem"
      class={props.cursorId ? "cursor" : undefined}
      aria-level={row.depth + 1}
      aria-expanded={isOpen}
      aria-selected={props.isSelected}
      title={item ? [display(item.name), size?.object ?? ""].join("\n").trim() : end}
      style={{ "--depth": String(row.depth) }}
      onClick={onClick}
    >
      <span class="arrow" />
      {item ? (
        <span class="grow clip mono">
          {display(item.name.subarray(level.shownBytes)) || <i>(the prefix itself)</i>}
        </span>
      ) : (
        <span class={`grow clip ${level.error ? "failed" : "more"}`}>{end}</span>
      )}
      <span class="amount">{size && isOpen !== undefined && formatCount(size.keys)}</span>
      <span class="amount">{size && formatSize(size)}</span>
    </div>
  );
}

/** Acts on a key of the keyboard. Returns the next row of the cursor, if the key has a meaning. */
function move(outline: Outline, rows: Row[], at: number, key: string, pageRows: number) {
  const row = rows[at];
  const prefix = row?.item?.entry.is_prefix ? row.item : undefined;
  const isOpen = prefix && outline.isOpen(prefix);
  if (key === "ArrowRight") {
    if (prefix) outline.open(prefix.name);
    return isOpen ? at + 1 : at;
  }
  if (key === "ArrowLeft") {
    if (isOpen) outline.close(prefix.name);
    const parent = rows.findIndex(({ id }) => id === row?.level.id);
    return isOpen || parent < 0 ? at : parent;
  }
  const targets: Record<string, number> = {
    ArrowDown: at + 1,
    ArrowUp: at - 1,
    PageDown: at + pageRows - 1,
    PageUp: at - pageRows + 1,
    Home: 0,
    End: rows.length - 1,
  };
  return targets[key];
}

function scrollToRow(tree: HTMLElement, index: number): void {
  const lowest = (index + 1) * ROW_PIXELS - tree.clientHeight;
  tree.scrollTop = Math.min(Math.max(tree.scrollTop, lowest), index * ROW_PIXELS);
}

function pixels(rows: number): string {
  return `${rows * ROW_PIXELS}px`;
}
