// Sizes of keys, and of elements on the screen.

import type { RefObject } from "preact";
import { useLayoutEffect, useState } from "preact/hooks";
import type { Size } from "../api/types";
import { formatBytes } from "../ui";

/** As in `etcdctl du`, a tilde marks an estimate. */
export function formatSize(size: Pick<Size, "bytes" | "estimated">): string {
  return `${size.estimated ? "~" : ""}${formatBytes(size.bytes)}`;
}

/** The inner size of an element, in pixels. */
export function useExtent(ref: RefObject<HTMLElement | null>): { width: number; height: number } {
  const [extent, setExtent] = useState({ width: 0, height: 0 });
  useLayoutEffect(() => {
    const element = ref.current;
    if (!element) return;
    const observer = new ResizeObserver(() =>
      setExtent({ width: element.clientWidth, height: element.clientHeight }),
    );
    observer.observe(element);
    return () => observer.disconnect();
  }, [ref]);
  return extent;
}
