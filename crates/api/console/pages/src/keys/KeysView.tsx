// The view Keys: the search and the tree, and beside them the selected key or prefix.

import { useEffect, useMemo, useRef, useState } from "preact/hooks";
import { display, fromBase64, fromDisplay } from "../bytes";
import { replace } from "../router";
import { useInfo } from "../session";
import { Button } from "../ui";
import { KeyPanel } from "./KeyPanel";
import type { Deletion } from "./kv";
import { Outline } from "./outline";
import { PrefixPanel } from "./PrefixPanel";
import { usePlace } from "./place";
import { Tree } from "./Tree";
import type { WatchEvent } from "./watch";
import "./keys.css";

export function KeysView() {
  const { readable } = useInfo();
  const { search, key, prefix } = usePlace();
  const [, setRenders] = useState(0);
  const outline = useMemo(
    () => new Outline(fromDisplay(search), readable, () => setRenders((count) => count + 1)),
    [search, readable],
  );
  useEffect(() => {
    outline.load(outline.root);
    return () => outline.dispose();
  }, [outline]);
  useEffect(
    () => outline.reveal(fromDisplay(key ?? prefix), key ? "key" : "prefix"),
    [outline, key, prefix],
  );

  // Kept here by prefix, so that the undo command is still shown after a look at another key.
  const [deletions, setDeletions] = useState(new Map<string, Deletion>());
  const onDeleted = (deletion: Deletion) => setDeletions(new Map(deletions).set(prefix, deletion));
  const onWritten = () => outline.refresh();
  const onEvents = (events: WatchEvent[]) => {
    const reshaping = events.filter(({ type, kv }) => type === "DELETE" || kv.version === "1");
    outline.changed(reshaping.map(({ kv }) => fromBase64(kv.key)));
  };
  return (
    <div class="keys">
      <section class="panel browser" aria-label="Tree of keys">
        <header>
          <Search search={search} />
          <Button small kind="quiet" onClick={onWritten}>
            Refresh
          </Button>
        </header>
        <div class="captions" aria-hidden="true">
          <span class="grow">Name</span>
          <span class="amount">Keys</span>
          <span class="amount">Size</span>
        </div>
        <Tree outline={outline} />
      </section>
      <div class="stack selection">
        {key ? (
          <KeyPanel key={key} name={key} onWritten={onWritten} onEvents={onEvents} />
        ) : (
          <PrefixPanel
            key={prefix}
            name={prefix}
            deletion={deletions.get(prefix)}
            onDeleted={onDeleted}
            onWritten={onWritten}
            onEvents={onEvents}
          />
        )}
      </div>
    </div>
  );
}

/** The search starts after a pause in typing of this length. */
const TYPING_MS = 200;

function Search({ search }: { search: string }) {
  const [text, setText] = useState(search);
  const input = useRef<HTMLInputElement>(null);
  const timer = useRef<number | undefined>(undefined);
  useEffect(() => {
    // The URL spells a backslash in another way than the user may have, and lags behind the input.
    const isTyped = (typed: string) => timer.current || display(fromDisplay(typed)) === search;
    setText((typed) => (isTyped(typed) ? typed : search));
  }, [search]);
  useEffect(() => {
    const focus = (event: KeyboardEvent) => {
      const isTyping = document.activeElement?.closest("input, textarea, select, dialog");
      if (event.key !== "/" || isTyping || event.ctrlKey || event.metaKey) return;
      event.preventDefault();
      input.current?.focus();
      input.current?.select();
    };
    addEventListener("keydown", focus);
    return () => {
      removeEventListener("keydown", focus);
      clearTimeout(timer.current);
    };
  }, []);
  const onInput = (typed: string) => {
    setText(typed);
    clearTimeout(timer.current);
    timer.current = setTimeout(() => {
      timer.current = undefined;
      replace("keys", { search: typed || undefined });
    }, TYPING_MS);
  };
  const onKeyDown = (event: KeyboardEvent) => {
    if (event.key !== "ArrowDown" && event.key !== "Enter") return;
    event.preventDefault();
    document.querySelector<HTMLElement>(".keys .tree")?.focus();
  };
  return (
    <input
      ref={input}
      class="grow mono"
      type="search"
      aria-label="Search by prefix"
      placeholder="Search by prefix"
      autocomplete="off"
      autocapitalize="off"
      spellcheck={false}
      value={text}
      onInput={(event) => onInput(event.currentTarget.value)}
      onKeyDown={onKeyDown}
    />
  );
}
