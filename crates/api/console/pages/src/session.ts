import { createContext } from "preact";
import { useContext } from "preact/hooks";
import type { Info } from "./api/types";

export const InfoContext = createContext<Info | undefined>(undefined);

/**
 * What the console shows, and what the user may do. The object stays the same until its content
 * changes, so it and its fields can be inputs of `useLoad`.
 */
export function useInfo(): Info {
  const info = useContext(InfoContext);
  if (!info) throw new Error("a view is rendered outside of the frame");
  return info;
}
