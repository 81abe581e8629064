// The view Usage: `#/usage?tab=leases`. Each tab has further parameters of its own.

import { href, useRoute } from "../router";
import { useInfo } from "../session";
import { Tabs } from "../ui";
import { Leases } from "./Leases";
import { Locks } from "./Locks";
import { Quotas } from "./Quotas";
import { Space } from "./Space";
import { Top } from "./Top";
import "./usage.css";

/** The tabs that are `privileged` need the role `root` and a running cluster. */
const TABS = [
  { id: "space", text: "Space", View: Space, privileged: false },
  { id: "top", text: "Traffic", View: Top, privileged: true },
  { id: "quotas", text: "Quotas", View: Quotas, privileged: true },
  { id: "leases", text: "Leases", View: Leases, privileged: false },
  { id: "locks", text: "Locks and elections", View: Locks, privileged: false },
] as const;

export function UsageView() {
  const info = useInfo();
  const { params } = useRoute();
  const offered = TABS.filter(
    (tab) => !tab.privileged || (info.is_root && info.mode !== "snapshot"),
  );
  const current = offered.find((tab) => tab.id === params.get("tab")) ?? TABS[0];
  const tabs = offered.map(({ id, text }) => ({
    text,
    href: href("usage", { tab: id }),
    current: id === current.id,
  }));
  return (
    <div class="stack usage">
      <Tabs label="Usage" tabs={tabs} />
      <current.View />
    </div>
  );
}
