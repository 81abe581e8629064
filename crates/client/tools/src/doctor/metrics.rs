//! Parses a member's `/metrics` response, in the Prometheus text format, for `etcdctl doctor`.

use std::collections::BTreeMap;

use serde::Serialize;

/// Only members that use a journal export this metric.
const JOURNAL_HEALTHY: &str = "etcdd_journal_healthy";

/// A member's metrics for plotting. Totals count from the start of its process.
#[derive(Clone, Debug, PartialEq, Serialize)]
#[non_exhaustive]
#[serde(rename_all = "camelCase")]
pub struct MemberCounters {
    /// The total number of RPCs.
    pub requests: u64,
    /// The current number of watchers.
    pub watchers: u64,
    /// The total number of leader changes, including the first election.
    pub leader_changes: u64,
    /// The mean round-trip time to each peer, keyed by hexadecimal member ID.
    pub round_trips_ms: BTreeMap<String, f64>,
    /// The request latencies. Older etcd releases export them only with `--metrics=extensive`.
    pub latency: Option<DurationHistogram>,
    /// The fsync latencies of the Raft log.
    pub syncs: Option<DurationHistogram>,
}

/// A distribution of durations, in seconds.
#[derive(Clone, Debug, PartialEq, Serialize)]
#[non_exhaustive]
pub struct DurationHistogram {
    /// The buckets in ascending order, each as its upper bound and its cumulative count.
    pub buckets: Vec<(f64, u64)>,
    /// The total number of samples, including those above the last bound.
    pub count: u64,
    /// The sum of all samples.
    pub sum: f64,
}

/// All series of one `/metrics` response, by metric name.
#[derive(Clone, Debug, Default)]
pub(super) struct ScrapedMetrics(BTreeMap<String, Vec<Series>>);

#[derive(Clone, Debug)]
pub(super) struct Series {
    labels: Vec<(String, String)>,
    pub(super) value: f64,
}

impl ScrapedMetrics {
    /// Parses a `/metrics` response, skipping comments and malformed lines.
    pub(super) fn parse(text: &str) -> Self {
        let mut by_name = BTreeMap::<String, Vec<Series>>::new();
        for (name, series) in
            text.lines().filter(|line| !line.starts_with('#')).filter_map(parse_line)
        {
            by_name.entry(name.to_owned()).or_default().push(series);
        }
        Self(by_name)
    }

    pub(super) fn series(&self, name: &str) -> &[Series] {
        self.0.get(name).map_or(&[], Vec::as_slice)
    }

    /// Returns the sum of all series of the metric `name`.
    pub(super) fn value(&self, name: &str) -> Option<f64> {
        self.series(name).iter().map(|series| series.value).reduce(|sum, value| sum + value)
    }

    /// Returns the value of the first series of the metric `name` whose `label` equals `value`.
    pub(super) fn value_with_label(&self, name: &str, label: &str, value: &str) -> Option<f64> {
        let series = self.series(name).iter().find(|series| series.label(label) == value);
        series.map(|series| series.value)
    }

    /// Returns whether any metric is specific to etcdd.
    pub(super) fn is_from_etcdd(&self) -> bool {
        self.0.keys().any(|name| name.starts_with("etcdd_"))
    }

    /// Returns the etcdd release with its commit, such as `0.1.3+1a2b3c4d5`.
    pub(super) fn release(&self) -> Option<String> {
        let build = self.series("etcdd_build_info").first()?;
        Some(match (build.label("release"), build.label("commit")) {
            (release, "") => release.to_owned(),
            (release, commit) => format!("{release}+{commit}"),
        })
    }

    /// Returns whether the member uses a journal.
    pub(super) fn has_journal(&self) -> bool {
        self.value(JOURNAL_HEALTHY).is_some()
    }

    /// Returns the kind of the journal's current fault, such as `full`, or `None` if there is no
    /// fault. The string is empty if the metrics do not name the kind.
    pub(super) fn journal_fault(&self) -> Option<&str> {
        let active = self.series("etcdd_journal_fault").iter().find(|series| series.value > 0.0);
        let is_faulty = self.value(JOURNAL_HEALTHY)? < 1.0;
        is_faulty.then(|| active.map_or("", |series| series.label("kind")))
    }

    /// Returns the value of the server flag `name`, if etcdd publishes it in the `etcdd_setting`
    /// metric.
    pub(super) fn setting(&self, name: &str) -> Option<&str> {
        let series = self
            .series("etcdd_setting")
            .iter()
            .find(|candidate| candidate.label("name") == name)?;
        Some(series.label("value"))
    }

    /// Returns whether the metrics identify their member as `id`, or do not identify it at all.
    pub(super) fn can_be_from(&self, id: u64) -> bool {
        let ids = self.series("etcd_server_id");
        let is_same =
            |series: &Series| u64::from_str_radix(series.label("server_id"), 16) == Ok(id);
        ids.is_empty() || ids.iter().any(is_same)
    }

    pub(super) fn wal_fsyncs(&self) -> Option<DurationHistogram> {
        self.histogram("etcd_disk_wal_fsync_duration_seconds", |_| true)
    }

    pub(super) fn journal_appends(&self) -> Option<DurationHistogram> {
        self.histogram("etcdd_journal_append_duration_seconds", |_| true)
    }

    /// Returns the round-trip times to each peer, keyed by hexadecimal member ID.
    pub(super) fn round_trips(&self) -> BTreeMap<String, DurationHistogram> {
        let name = "etcd_network_peer_round_trip_time_seconds";
        let to_peer = |series: &Series| {
            let peer = series.label("To");
            Some((peer.to_owned(), self.histogram(name, |series| series.label("To") == peer)?))
        };
        self.series(&format!("{name}_count")).iter().filter_map(to_peer).collect()
    }

    pub(super) fn counters(&self) -> MemberCounters {
        let count = |name| self.value(name).unwrap_or_default() as u64;
        let is_unary = |series: &Series| series.label("grpc_type") == "unary";
        let requests = self.histogram("etcd_server_request_duration_seconds", |_| true);
        let round_trips = self.round_trips().into_iter().filter(|(_, trips)| trips.count > 0);
        MemberCounters {
            requests: count("grpc_server_started_total"),
            watchers: count("etcd_debugging_mvcc_watcher_total"),
            leader_changes: count("etcd_server_leader_changes_seen_total"),
            round_trips_ms: round_trips.map(|(peer, trips)| (peer, trips.mean_ms())).collect(),
            latency: requests.or_else(|| self.histogram("grpc_server_handling_seconds", is_unary)),
            syncs: self.wal_fsyncs(),
        }
    }

    /// Sums all histograms of the metric `name` whose series pass `filter`.
    fn histogram(&self, name: &str, filter: impl Fn(&Series) -> bool) -> Option<DurationHistogram> {
        let matching = |suffix: &str| -> Vec<&Series> {
            self.series(&format!("{name}_{suffix}"))
                .iter()
                .filter(|candidate| filter(candidate))
                .collect()
        };
        let mut buckets: Vec<(f64, u64)> = Vec::new();
        for series in matching("bucket") {
            let bound = series.label("le").parse().ok().filter(|bound: &f64| bound.is_finite());
            let Some(bound) = bound else { continue };
            match buckets.binary_search_by(|(bucket_bound, _)| bucket_bound.total_cmp(&bound)) {
                Ok(index) => {
                    buckets[index].1 = buckets[index].1.saturating_add(series.value as u64)
                }
                Err(index) => buckets.insert(index, (bound, series.value as u64)),
            }
        }
        let total =
            |suffix: &str| matching(suffix).iter().map(|candidate| candidate.value).sum::<f64>();
        let count = total("count") as u64;
        let sum = total("sum");
        (!buckets.is_empty()).then_some(DurationHistogram { buckets, count, sum })
    }
}

impl Series {
    /// Returns the value of a label, or an empty string if the series does not have it.
    pub(super) fn label(&self, name: &str) -> &str {
        self.labels.iter().find(|(label_name, _)| label_name == name).map_or("", |(_, value)| value)
    }
}

impl DurationHistogram {
    /// Returns a lower bound on the number of samples that took longer than `seconds`.
    pub(super) fn count_above(&self, seconds: f64) -> u64 {
        let bucket = self.buckets.iter().find(|(bound, _)| *bound >= seconds);
        bucket.map_or(0, |(_, count)| self.count.saturating_sub(*count))
    }

    pub(super) fn mean_ms(&self) -> f64 {
        self.sum * 1e3 / self.count.max(1) as f64
    }
}

fn parse_line(line: &str) -> Option<(&str, Series)> {
    let (name, mut rest) = line.split_at(line.find(['{', ' '])?);
    let mut labels = Vec::new();
    if let Some(mut list) = rest.strip_prefix('{') {
        while !list.starts_with('}') {
            let (label, quoted) = list.split_once("=\"")?;
            let (value, after) = unquote(quoted)?;
            labels.push((label.to_owned(), value));
            list = after.trim_start_matches(',');
        }
        rest = &list[1..];
    }
    let value = rest.split_whitespace().next()?.parse().ok()?;
    Some((name, Series { labels, value }))
}

/// Unescapes `text` up to the closing quote. Returns the value and the text after that quote.
fn unquote(text: &str) -> Option<(String, &str)> {
    let mut value = String::new();
    let mut characters = text.chars();
    loop {
        match characters.next()? {
            '"' => return Some((value, characters.as_str())),
            '\\' => {
                value.push(characters.next().map(|next| if next == 'n' { '\n' } else { next })?)
            }
            other => value.push(other),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::ScrapedMetrics;

    #[test]
    fn labels_are_unquoted_and_broken_lines_are_skipped() {
        let text = "# HELP a 1\na{x=\"1,\\\"} \",y=\"2\"} 3 99\na 1e1\nb{x=\"1 4\nb\n<html>\n";
        let metrics = ScrapedMetrics::parse(text);
        assert_eq!(metrics.value("a"), Some(13.0));
        assert_eq!(metrics.value_with_label("a", "x", "1,\"} "), Some(3.0));
        assert_eq!(metrics.value("b"), None);
    }

    #[test]
    fn metrics_from_another_member_are_detected() {
        let metrics = ScrapedMetrics::parse("etcd_server_id{server_id=\"a\"} 1");
        assert!(metrics.can_be_from(10) && !metrics.can_be_from(11));
        assert!(ScrapedMetrics::default().can_be_from(11));
    }

    #[test]
    fn latency_histograms_are_summed_over_request_types() {
        let name = "etcd_server_request_duration_seconds";
        let of_type = |kind| {
            format!(
                "{name}_bucket{{type=\"{kind}\",le=\"0.1\"}} 1\n\
                 {name}_bucket{{type=\"{kind}\",le=\"0.2\"}} 3\n\
                 {name}_bucket{{type=\"{kind}\",le=\"+Inf\"}} 4\n\
                 {name}_sum{{type=\"{kind}\"}} 1\n{name}_count{{type=\"{kind}\"}} 4\n"
            )
        };
        let text = ["Put", "Range"].map(of_type).concat();
        let latency = ScrapedMetrics::parse(&text).counters().latency.unwrap();
        assert_eq!(latency.buckets, [(0.1, 2), (0.2, 6)]);
        assert_eq!([0.1, 0.15, 0.3].map(|seconds| latency.count_above(seconds)), [6, 2, 0]);
    }
}
