// The loaded part of the tree of keys. Its cost depends on the open levels and the visible rows,
// and not on the number of keys.

import { type ApiError, call, toApiError } from "../api/client";
import type { Entry, KeyRange, Size } from "../api/types";
import { display, fromBase64, startsWith, toBase64 } from "../bytes";
import { levelsOf, SEPARATOR } from "./place";

/** A key or a prefix. */
export interface Item {
  /** A key can have the same name as a prefix, but not the same ID. */
  id: string;
  name: Uint8Array;
  entry: Entry;
}

/** An item, or without one the end of a level that is not completely loaded. */
export interface Row {
  id: string;
  depth: number;
  level: Level;
  item?: Item;
}

/** The items directly below a prefix. */
export interface Level {
  id: string;
  prefix: Uint8Array;
  /** How many bytes of each name the rows above it show. */
  shownBytes: number;
  items: Item[];
  /** Where the next page begins; `undefined` before the first page, and `null` after the last. */
  next?: string | null;
  busy: boolean;
  /** Whether keys were created or deleted since it was read. */
  outdated: boolean;
  error?: ApiError;
}

export function itemId(name: string, kind: "key" | "prefix"): string {
  return `${kind} ${name}`;
}

export class Outline {
  readonly root: Level;
  /** Why the last sizes could not be read. */
  sizeError: ApiError | undefined;
  /** The open levels by the ID of their prefix, without the root. */
  private readonly levels = new Map<string, Level>();
  private readonly sizes = new Map<string, { name: Uint8Array; size: Size; outdated: boolean }>();
  /** The IDs of the known sizes that are to be read again. */
  private readonly due = new Set<string>();
  private visible: Item[] = [];
  private measuring = false;
  private timer: number | undefined;
  private readonly abort = new AbortController();

  constructor(
    prefix: Uint8Array,
    private readonly within: KeyRange[],
    private readonly onChange: () => void,
  ) {
    this.root = {
      ...emptyLevel(prefix),
      id: "root",
      shownBytes: prefix.lastIndexOf(SEPARATOR) + 1,
    };
  }

  dispose(): void {
    this.abort.abort();
    clearTimeout(this.timer);
  }

  rows(level = this.root, depth = 0, rows: Row[] = []): Row[] {
    for (const item of level.items) {
      rows.push({ id: item.id, depth, level, item });
      const below = this.levels.get(item.id);
      if (below) this.rows(below, depth + 1, rows);
    }
    if (level.next !== null || level.error) rows.push({ id: `end ${level.id}`, depth, level });
    return rows;
  }

  isOpen(item: Item): boolean {
    return this.levels.has(item.id);
  }

  sizeOf(item: Item): Size | undefined {
    return this.sizes.get(item.id)?.size;
  }

  open(prefix: Uint8Array): void {
    const level = emptyLevel(prefix);
    if (this.levels.has(level.id)) return;
    this.levels.set(level.id, level);
    this.load(level);
  }

  close(prefix: Uint8Array): void {
    for (const [id, level] of this.levels) {
      if (startsWith(level.prefix, prefix)) this.levels.delete(id);
    }
    this.onChange();
  }

  /** Opens the levels that lead to a key or a prefix. */
  reveal(name: Uint8Array, kind: "key" | "prefix"): void {
    if (!startsWith(name, this.root.prefix)) return;
    for (const level of levelsOf(name, this.root.prefix.length).slice(0, DEPTH_MAX)) {
      if (kind === "key" || level.length < name.length) this.open(level);
    }
  }

  /** Reads more entries of a level. The known ones are read again if they are outdated. */
  async load(level: Level, more = PAGE_ENTRIES): Promise<void> {
    if (level.busy) return;
    const [isFirst, again] = [level.next === undefined, level.outdated];
    const wanted = Math.max(PAGE_ENTRIES, level.items.length + more);
    Object.assign(level, { busy: true, outdated: false, error: undefined });
    this.onChange();
    try {
      const items = again ? [] : [...level.items];
      let next = again ? undefined : level.next;
      do {
        const prefix = toBase64(level.prefix);
        const request = {
          prefix,
          from: next ?? undefined,
          limit: PAGE_ENTRIES,
          within: this.within,
        };
        const page = await call("tree", request, this.abort.signal);
        items.push(...page.entries.map(itemOf));
        next = page.next;
      } while (again && next !== null && items.length < wanted);
      Object.assign(level, { items, next });
      // A prefix without siblings offers no choice, so it is opened at once.
      const only = isFirst && next === null && items.length === 1 ? items[0] : undefined;
      if (only?.entry.is_prefix && levelsOf(only.name).length < DEPTH_MAX) this.open(only.name);
    } catch (error) {
      level.error = toApiError(error);
      level.outdated ||= again;
    }
    level.busy = false;
    if (level.outdated && (!level.error || level.error.unavailable)) this.renewLater();
    this.onChange();
  }

  /** Reads the sizes of these items, as far as they are not known. */
  show(visible: Item[]): void {
    this.visible = visible;
    if (!this.sizeError) this.measure();
  }

  /** Reads everything again. */
  refresh(): void {
    for (const part of [this.root, ...this.levels.values(), ...this.sizes.values()]) {
      part.outdated = true;
    }
    this.renew();
  }

  /** Soon reads again what the creation or deletion of these keys changes. */
  changed(keys: Uint8Array[]): void {
    const isAffected = (prefix: Uint8Array) => keys.some((key) => startsWith(key, prefix));
    for (const level of [this.root, ...this.levels.values()]) {
      level.outdated ||= isAffected(level.prefix);
    }
    for (const known of this.sizes.values()) {
      known.outdated ||= known.size.keys <= RECOUNT_KEYS_MAX && isAffected(known.name);
    }
    if (keys.length > 0) this.renewLater();
  }

  private renewLater(): void {
    if (!this.abort.signal.aborted) this.timer ??= setTimeout(() => this.renew(), RENEW_MS);
  }

  private renew(): void {
    clearTimeout(this.timer);
    this.timer = undefined;
    this.sizeError = undefined;
    for (const level of [this.root, ...this.levels.values()]) {
      if (level.outdated) this.load(level, 0);
    }
    for (const [id, known] of this.sizes) {
      if (!known.outdated) continue;
      // A visible row keeps its old size until the new one arrives.
      if (this.visible.some((item) => item.id === id)) this.due.add(id);
      else this.sizes.delete(id);
      known.outdated = false;
    }
    this.measure();
  }

  /** One call runs at a time, so rows that the user scrolls past cost nothing. */
  private async measure(): Promise<void> {
    const unknown = this.visible.filter(({ id }) => !this.sizes.has(id) || this.due.has(id));
    const items = unknown.slice(0, SIZES_AT_ONCE);
    if (this.measuring || items.length === 0) return;
    this.measuring = true;
    for (const { id } of items) this.due.delete(id);
    try {
      const request = { entries: items.map((item) => item.entry), within: this.within };
      const { sizes } = await call("sizes", request, this.abort.signal);
      for (const [index, { id, name }] of items.entries()) {
        const size = sizes[index];
        if (!size) throw new Error("the answer lacks a size");
        this.sizes.set(id, { name, size, outdated: false });
      }
    } catch (error) {
      this.sizeError = toApiError(error);
      for (const { id } of items) this.sizes.delete(id);
      if (this.sizeError.unavailable) this.renewLater();
    }
    this.measuring = false;
    this.onChange();
  }
}

/** Several screens. The server needs one seek for each entry that is a prefix. */
const PAGE_ENTRIES = 200;

/** Sizes appear in groups of this many, so that one large prefix does not delay all. */
const SIZES_AT_ONCE = 25;

/** Each level is a call, so a key with thousands of separators opens only this many by itself. */
const DEPTH_MAX = 16;

/** While keys are created or deleted, the tree is read again at most this often. */
const RENEW_MS = 2000;

/** etcd counts keys one by one, so a larger prefix is counted again only on request. */
const RECOUNT_KEYS_MAX = 100_000;

function emptyLevel(prefix: Uint8Array): Level {
  const id = itemId(display(prefix), "prefix");
  return { id, prefix, shownBytes: prefix.length, items: [], busy: false, outdated: false };
}

function itemOf(entry: Entry): Item {
  const name = fromBase64(entry.name);
  return { id: itemId(display(name), entry.is_prefix ? "prefix" : "key"), name, entry };
}
