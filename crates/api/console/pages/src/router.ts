// Each view and each selection has a URL: `#/keys?key=/a/b`.

import { useEffect, useState } from "preact/hooks";

export interface Route {
  /** The text between `#/` and `?`. */
  view: string;
  params: URLSearchParams;
}

/** Parameters that are `undefined` are omitted. Write bytes with `display`. */
export type Params = Record<string, string | undefined>;

export function href(view: string, params: Params = {}): string {
  const pairs = Object.entries(params).flatMap(([name, value]) =>
    value === undefined ? [] : [`${name}=${encodeURIComponent(value).replaceAll("%2F", "/")}`],
  );
  return pairs.length > 0 ? `#/${view}?${pairs.join("&")}` : `#/${view}`;
}

export function navigate(view: string, params?: Params): void {
  location.assign(href(view, params));
}

/** Like `navigate`, but adds no entry to the browser's history. */
export function replace(view: string, params?: Params): void {
  location.replace(href(view, params));
}

export function useRoute(): Route {
  const [hash, setHash] = useState(location.hash);
  useEffect(() => {
    const update = () => setHash(location.hash);
    update();
    addEventListener("hashchange", update);
    return () => removeEventListener("hashchange", update);
  }, []);
  const [, view = "", query] = /^#\/([^?]*)\??(.*)$/.exec(hash) ?? [];
  return { view, params: new URLSearchParams(query) };
}
