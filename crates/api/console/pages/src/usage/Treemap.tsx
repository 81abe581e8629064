import { hierarchy, treemap, treemapSquarify } from "d3-hierarchy";
import { useRef } from "preact/hooks";
import { useExtent } from "../hooks";

export interface Tile {
  id: string;
  label: string;
  detail: string;
  bytes: number;
  href?: string;
}

/** The number of colors in tokens.css. */
const SERIES = 6;

/** Smaller tiles have no room for text, in pixels. */
const LABEL_WIDTH_MIN = 48;
const LABEL_HEIGHT_MIN = 24;

/** Rectangles whose areas are the bytes. The table beside it serves keyboards and screen readers. */
export function Treemap({ tiles }: { tiles: readonly Tile[] }) {
  const element = useRef<HTMLDivElement>(null);
  const { width, height } = useExtent(element);
  type Node = { tile?: Tile; children?: Node[] };
  const root = hierarchy<Node>({ children: tiles.map((tile) => ({ tile })) });
  const layout = treemap<Node>()
    .tile(treemapSquarify)
    .size([width, height])
    .paddingInner(2)
    .round(true);
  const placed = layout(root.sum((node) => node.tile?.bytes ?? 0)).children ?? [];
  return (
    <div ref={element} class="treemap" aria-hidden="true">
      {placed.map(({ data: { tile }, x0, x1, y0, y1 }, index) => {
        if (!tile || x1 <= x0 || y1 <= y0) return null;
        const style = {
          left: `${x0}px`,
          top: `${y0}px`,
          width: `${x1 - x0}px`,
          height: `${y1 - y0}px`,
          "--tone": tile.href ? `var(--series-${(index % SERIES) + 1})` : "var(--muted)",
        };
        const title = `${tile.label}\n${tile.detail}`;
        return (
          <a key={tile.id} href={tile.href} tabIndex={-1} title={title} style={style}>
            {x1 - x0 >= LABEL_WIDTH_MIN && y1 - y0 >= LABEL_HEIGHT_MIN && (
              <>
                <strong class="clip">{tile.label}</strong>
                {y1 - y0 >= 2 * LABEL_HEIGHT_MIN && <small class="clip">{tile.detail}</small>}
              </>
            )}
          </a>
        );
      })}
    </div>
  );
}
