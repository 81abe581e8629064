//! Builds the body of a `/metrics` response in Prometheus' text format.

use std::collections::BTreeMap;
use std::fmt::Write as _;

use crate::histogram::Histogram;
use crate::number::{Number, format_float};

/// All metric families that can be exported, one per line: name, type and help text. All three
/// match etcd's, because dashboards and alert rules depend on them. Only the `etcdd_*` families are
/// specific to etcdd.
const FAMILIES: &str = include_str!("families.txt");

/// Collects the samples for one scrape, and renders them in Prometheus' text format.
#[derive(Debug)]
pub struct Page {
    families: BTreeMap<&'static str, MetricFamily>,
}

#[derive(Debug)]
struct MetricFamily {
    kind: &'static str,
    help: &'static str,
    /// The rendered sample lines.
    samples: String,
}

impl Default for Page {
    fn default() -> Self {
        let families = FAMILIES.lines().map(|line| {
            let mut fields = line.splitn(3, ' ');
            let mut next_field = || fields.next().expect("each line has a name, a type and a text");
            (
                next_field(),
                MetricFamily { kind: next_field(), help: next_field(), samples: String::new() },
            )
        });
        Self { families: families.collect() }
    }
}

impl Page {
    /// Adds a counter or gauge sample. `labels` holds name-value pairs.
    ///
    /// # Panics
    ///
    /// Panics if `name` is not in `families.txt`.
    pub fn add(&mut self, name: &str, labels: &[(&str, &str)], value: impl Number) {
        self.family(name).write_sample(name, "", &sorted(labels), value.number());
    }

    /// Adds a histogram.
    ///
    /// # Panics
    ///
    /// Panics if `name` is not in `families.txt`.
    pub fn histogram(&mut self, name: &str, labels: &[(&str, &str)], histogram: &Histogram) {
        let family = self.family(name);
        let labels = sorted(labels);
        let mut total = 0;
        for (bound, count) in histogram.cumulative() {
            let bound = format_float(bound);
            let labels: Vec<_> = labels.iter().copied().chain([("le", &*bound)]).collect();
            family.write_sample(name, "_bucket", &labels, count.number());
            total = count;
        }
        family.write_sample(name, "_sum", &labels, histogram.sum());
        family.write_sample(name, "_count", &labels, total.number());
    }

    /// Adds a summary without observations.
    pub(crate) fn add_empty_summary(&mut self, name: &str, quantiles: &[&str]) {
        let family = self.family(name);
        for quantile in quantiles {
            family.write_sample(name, "", &[("quantile", quantile)], 0.0);
        }
        family.write_sample(name, "_sum", &[], 0.0);
        family.write_sample(name, "_count", &[], 0.0);
    }

    /// Renders the output. Families without samples are omitted.
    #[must_use]
    pub fn finish(self) -> String {
        let mut page = String::new();
        for (name, MetricFamily { kind, help, samples }) in self.families {
            if !samples.is_empty() {
                let written = write!(page, "# HELP {name} {help}\n# TYPE {name} {kind}\n{samples}");
                written.expect("writing to a string does not fail");
            }
        }
        page
    }

    fn family(&mut self, name: &str) -> &mut MetricFamily {
        self.families.get_mut(name).unwrap_or_else(|| panic!("{name} is not in families.txt"))
    }
}

/// Sorts labels by name, as Go's Prometheus client does.
fn sorted<'a>(labels: &[(&'a str, &'a str)]) -> Vec<(&'a str, &'a str)> {
    let mut labels = labels.to_vec();
    labels.sort_unstable();
    labels
}

impl MetricFamily {
    fn write_sample(
        &mut self,
        name: &str,
        suffix: &str,
        labels: &[(&str, &str)],
        sample_value: f64,
    ) {
        self.samples.push_str(name);
        self.samples.push_str(suffix);
        for (index, (label, value)) in labels.iter().enumerate() {
            let separator = if index == 0 { '{' } else { ',' };
            let value = value.replace('\\', "\\\\").replace('"', "\\\"").replace('\n', "\\n");
            write!(self.samples, "{separator}{label}=\"{value}\"")
                .expect("writing to a string does not fail");
        }
        let end = if labels.is_empty() { " " } else { "} " };
        self.samples.push_str(end);
        self.samples.push_str(&format_float(sample_value));
        self.samples.push('\n');
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::{Buckets, Counter};

    #[test]
    fn families_are_written_in_name_order() {
        let mut page = Page::default();
        page.add("etcd_server_is_leader", &[], true);
        let applied = Counter::default();
        applied.add(3_000_000);
        page.add("etcd_network_peer_sent_bytes_total", &[("To", "a\"b\\")], &applied);
        let histogram = Histogram::new(Buckets::seconds(Duration::from_millis(1), 1));
        histogram.took(Duration::from_millis(2));
        page.histogram("etcd_server_range_duration_seconds", &[("success", "true")], &histogram);
        let expected = r#"
# HELP etcd_network_peer_sent_bytes_total The total number of bytes sent to peers.
# TYPE etcd_network_peer_sent_bytes_total counter
etcd_network_peer_sent_bytes_total{To="a\"b\\"} 3e+06
# HELP etcd_server_is_leader Whether or not this member is a leader. 1 if is, 0 otherwise.
# TYPE etcd_server_is_leader gauge
etcd_server_is_leader 1
# HELP etcd_server_range_duration_seconds The latency distributions of txn.Range
# TYPE etcd_server_range_duration_seconds histogram
etcd_server_range_duration_seconds_bucket{success="true",le="0.001"} 0
etcd_server_range_duration_seconds_bucket{success="true",le="+Inf"} 1
etcd_server_range_duration_seconds_sum{success="true"} 0.002
etcd_server_range_duration_seconds_count{success="true"} 1
"#;
        assert_eq!(format!("\n{}", page.finish()), expected);
    }

    #[test]
    fn the_metric_reference_is_current() {
        let mut text = "# Metrics\n\n\
            etcdd exports [etcd's metrics](compatibility.md#metrics), and these of its own.\n\
            Some appear only while their feature is in use.\n\
            [Monitoring](../operations/monitoring.md) shows how to scrape them.\n\n\
            This page is generated from `crates/server/metrics/src/families.txt`.\n\n\
            | Metric | Type | Meaning |\n|---|---|---|\n"
            .to_owned();
        for line in FAMILIES.lines().filter(|line| line.starts_with("etcdd_")) {
            let fields: Vec<&str> = line.splitn(3, ' ').collect();
            text += &format!("| `{}` | {} | {} |\n", fields[0], fields[1], fields[2]);
        }
        harness::docs::assert_generated("metrics.md", &text);
    }
}
