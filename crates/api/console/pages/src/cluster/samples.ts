// Turns the counters of successive surveys into the points of the plots.

import type { Counters, Histogram, Survey } from "../api/types";

/** The plots show this period. It has 150 samples, which a narrow plot can still separate. */
export const WINDOW_SECONDS = 300;

/** If surveys are further apart, the lines have a gap. */
const GAP_SECONDS = 15;

/** A value is missing if no member has reported it. */
export interface Sample {
  /** In seconds since 1970. */
  time: number;
  requests?: number;
  median?: number;
  slow?: number;
  size?: number;
  inUse?: number;
  watchers?: number;
  /** The name of the leader, if it was elected since the previous sample. */
  elected?: string;
}

export interface History {
  samples: Sample[];
  last?: { time: number; survey: Survey };
  /** The last leader that was known. There is none during an election. */
  leader?: { id: string; term: string | undefined };
}

export function extend(history: History, survey: Survey, time: number): History {
  const samples = history.samples.filter((sample) => sample.time > time - WINDOW_SECONDS);
  const sample: Sample = { time, ...gauges(survey) };
  const { last } = history;
  if (last && time - last.time > GAP_SECONDS) samples.push({ time: time - 1 });
  else if (last) Object.assign(sample, rates(last.survey, survey, time - last.time));

  let { leader } = history;
  const member = survey.members.find((member) => member.id === survey.leader);
  if (member) {
    const term = member.status?.raft_term;
    const again = term !== undefined && leader?.term !== undefined && term !== leader.term;
    if (leader && (leader.id !== member.id || again)) sample.elected = member.name;
    leader = { id: member.id, term };
  }
  return { samples: [...samples, sample], last: { time, survey }, leader };
}

function gauges({ members }: Survey): Partial<Sample> {
  const statuses = members.flatMap((member) => member.status ?? []);
  const counters = members.flatMap((member) => member.counters ?? []);
  const largest = (values: number[]) => (values.length > 0 ? Math.max(...values) : undefined);
  return {
    size: largest(statuses.map((status) => status.db_bytes)),
    inUse: largest(statuses.map((status) => status.db_in_use_bytes)),
    watchers: counters.length > 0 ? sum(counters, (counters) => counters.watchers) : undefined,
  };
}

function rates(before: Survey, after: Survey, seconds: number): Partial<Sample> {
  // The counters of a member that has restarted have fallen, so it is left out once.
  const pairs = after.members.flatMap(({ id, counters: now }) => {
    const then = before.members.find((member) => member.id === id)?.counters;
    return then && now && continues(then, now) ? [{ then, now }] : [];
  });
  if (pairs.length === 0 || seconds <= 0) return {};
  const kind = latencyOf(after);
  const latencies = pairs
    .filter(({ now }) => now.latency_of === kind)
    .map(({ then, now }) => difference(then.latency, now.latency));
  return {
    requests: sum(pairs, ({ then, now }) => now.requests - then.requests) / seconds,
    median: quantile(latencies, 0.5),
    slow: quantile(latencies, 0.99),
  };
}

/** What the plot of latencies shows. Members of etcd and etcdd can measure different things. */
export function latencyOf({ members }: Survey): Counters["latency_of"] {
  return members.some((member) => member.counters?.latency_of === "requests")
    ? "requests"
    : "syncs";
}

function continues(then: Counters, now: Counters): boolean {
  return now.requests >= then.requests && now.latency.count >= then.latency.count;
}

function difference(then: Histogram, now: Histogram): Histogram {
  return {
    buckets: now.buckets.map(({ le_ms, count }) => ({ le_ms, count: count - upTo(then, le_ms) })),
    count: now.count - then.count,
    sum_ms: now.sum_ms - then.sum_ms,
  };
}

function upTo(histogram: Histogram, boundMs: number): number {
  return histogram.buckets.findLast((bucket) => bucket.le_ms <= boundMs)?.count ?? 0;
}

/** In seconds. It interpolates within a bucket, like `histogram_quantile` of Prometheus. */
function quantile(histograms: Histogram[], share: number): number | undefined {
  const rank = share * sum(histograms, (histogram) => histogram.count);
  if (rank === 0) return undefined;
  const bounds = histograms.flatMap(({ buckets }) => buckets.map((bucket) => bucket.le_ms));
  let lower = { bound: 0, count: 0 };
  for (const bound of [...new Set(bounds)].sort((left, right) => left - right)) {
    const count = sum(histograms, (histogram) => upTo(histogram, bound));
    if (count >= rank) {
      const part = (rank - lower.count) / (count - lower.count);
      return (lower.bound + part * (bound - lower.bound)) / 1000;
    }
    lower = { bound, count };
  }
  return lower.bound / 1000;
}

function sum<T>(items: T[], value: (item: T) => number): number {
  return items.reduce((total, item) => total + value(item), 0);
}
