import { Badge, formatSeconds } from "../ui";
import { useCluster } from "./state";

/** The age of the newest backup, if the members save backups. */
export function LastBackup() {
  const { data, stale } = useCluster().survey;
  if (!data?.backup || stale) return null;
  const { age_s, is_overdue } = data.backup;
  return (
    <Badge tone={is_overdue ? "danger" : "neutral"}>
      {age_s === null ? "no backup yet" : `last backup ${formatSeconds(Math.round(age_s))} ago`}
      {is_overdue && ", overdue"}
    </Badge>
  );
}
