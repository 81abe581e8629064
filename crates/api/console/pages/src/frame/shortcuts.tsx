import { useEffect, useState } from "preact/hooks";
import { navigate } from "../router";
import { Button, Dialog, Table } from "../ui";
import type { View } from "./views";

/** Handles the keys that work in all views, and shows the button that lists them. */
export function Shortcuts({ views }: { views: View[] }) {
  const [open, setOpen] = useState(false);
  useEffect(() => {
    let previous = "";
    const press = (event: KeyboardEvent) => {
      const typing = (event.target as Element).closest("input, textarea, select, dialog");
      if (typing || event.ctrlKey || event.metaKey || event.altKey) return;
      const view = previous === "g" && views.find((view) => view.key === event.key);
      previous = event.key;
      if (view) {
        navigate(view.name);
        document.querySelector("main")?.focus();
      } else if (event.key === "?") {
        setOpen(true);
      }
    };
    addEventListener("keydown", press);
    return () => removeEventListener("keydown", press);
  }, [views]);

  const rows = [
    ...views.map((view) => ({ keys: `g ${view.key}`, effect: `Go to ${view.title}` })),
    { keys: "/", effect: "Search keys" },
    { keys: "↑ ↓ ← →", effect: "Move in the tree of keys" },
    { keys: "Esc", effect: "Close a dialog" },
    { keys: "?", effect: "Show this list" },
  ];
  return (
    <>
      <Button kind="quiet" small onClick={() => setOpen(true)}>
        Shortcuts
      </Button>
      {open && (
        <Dialog title="Shortcuts" onClose={() => setOpen(false)}>
          <Table
            label="Shortcuts"
            rows={rows}
            rowKey={(row) => row.keys}
            columns={[
              { title: "Keys", cell: (row) => <kbd class="mono">{row.keys}</kbd> },
              { title: "Effect", cell: (row) => row.effect },
            ]}
          />
          <footer>
            <Button onClick={() => setOpen(false)}>Close</Button>
          </footer>
        </Dialog>
      )}
    </>
  );
}
