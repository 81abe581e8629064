// When revisions were written. etcd and snapshot files do not know that.

import { call } from "../api/client";
import type { Int64 } from "../api/types";
import { useLoad } from "../hooks";
import { formatDateTime } from "../ui";

/** Returns a function that formats the time of one of these revisions, if it is known. */
export function useTimes(revisions: Int64[]): (revision: Int64) => string | undefined {
  const times = useLoad(
    async (signal) => (revisions.length > 0 ? call("times", { revisions }, signal) : null),
    [revisions.join()],
  );
  return (revision) => {
    if (times.error) return "time unavailable";
    const second = times.data?.seconds[revision];
    return second === undefined ? undefined : formatDateTime(second * 1000);
  };
}
