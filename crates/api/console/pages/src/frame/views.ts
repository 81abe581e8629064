import type { ComponentType } from "preact";
import type { Info } from "../api/types";
import { ClusterView } from "../cluster/view";
import { EventsView } from "../events/view";
import { KeysView } from "../keys/KeysView";
import { MembersView } from "../members/view";
import { UsageView } from "../usage/UsageView";
import { UsersView } from "../users/view";

export interface View {
  /** The name in URLs. */
  name: string;
  title: string;
  /** The key that opens it after `g`. */
  key: string;
  component: ComponentType;
  needsCluster?: boolean;
  needsRoot?: boolean;
}

const VIEWS: View[] = [
  { name: "cluster", title: "Cluster", key: "c", component: ClusterView, needsCluster: true },
  { name: "keys", title: "Keys", key: "k", component: KeysView },
  { name: "usage", title: "Usage", key: "u", component: UsageView },
  {
    name: "members",
    title: "Members",
    key: "m",
    component: MembersView,
    needsCluster: true,
    needsRoot: true,
  },
  {
    name: "events",
    title: "Events",
    key: "e",
    component: EventsView,
    needsCluster: true,
    needsRoot: true,
  },
  {
    name: "users",
    title: "Users and roles",
    key: "a",
    component: UsersView,
    needsCluster: true,
    needsRoot: true,
  },
];

/** The views that can work for this user. The server checks the permissions of each call. */
export function offeredViews(info: Info): View[] {
  return VIEWS.filter(
    (view) =>
      !(view.needsCluster && info.mode === "snapshot") && !(view.needsRoot && !info.is_root),
  );
}

export function firstView(info: Info): string {
  return info.is_root && info.mode !== "snapshot" ? "cluster" : "keys";
}
