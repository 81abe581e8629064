use std::time::Duration;

use super::{all, quantiles};
use crate::histogram::Histogram;
use crate::metric::{Goal, Metric};
use crate::report::{LatencyTimeline, LoadCase, Report};

fn report() -> Report {
    let mut report = Report::new(vec!["etcd".to_owned(), "etcdd".to_owned()], "here");
    let case = LoadCase::new("put, 1000 clients", Some(1));
    let mut latencies = Histogram::default();
    (1..=1_000).for_each(|us| latencies.record(Duration::from_micros(us)));
    for (server, value) in [(0, 10.0), (1, 25.0)] {
        report.add(server, &case, &[Metric("per second", value, Goal::Rate)]);
        report.add_histogram(server, case.clone(), &latencies);
    }
    let longest_ms = vec![3.0; 50];
    let marks = vec![("compaction", 2.0)];
    report.timelines.push(LatencyTimeline { case, server: 1, longest_ms, marks });
    report
}

#[test]
fn there_is_a_plot_for_each_kind_of_data() {
    assert!(all(&Report::default()).is_empty());
    let plots = all(&report());
    let names: Vec<_> = plots.iter().map(|(name, _)| *name).collect();
    assert_eq!(names, ["better.svg", "latency.svg", "maintenance.svg"]);
    for (name, text) in &plots {
        assert!(text.starts_with("<svg ") && text.ends_with("</svg>\n"), "{name}");
        assert!(!text.contains("NaN") && !text.contains("inf"), "{name}: {text}");
    }
    assert!(plots[0].1.contains("put, 1000 clients, 1 member, per second"));
    assert!(plots[0].1.contains("\n2.50\n"));
    // Each server's colour appears once in the legend, and once in its line.
    assert_eq!(["#C2410C", "#1D4ED8"].map(|rgb| plots[1].1.matches(rgb).count()), [2, 2]);
}

#[test]
fn plotted_quantiles_range_from_the_median_to_four_nines() {
    let mut latencies = Histogram::default();
    (1..=100_000).for_each(|us| latencies.record(Duration::from_micros(us)));
    let points = quantiles(&latencies);
    assert!((points[0].1 - 50.0).abs() < 1.0, "{:?}", points[0]);
    assert!((points[37].1 - 100.0).abs() < 1.0, "{:?}", points[37]);
    assert!(points.windows(2).all(|pair| pair[0].1 <= pair[1].1));
}

#[test]
fn long_bars_are_clamped_but_keep_their_exact_label() {
    let mut report = report();
    report.lines[0].rounds[1][0] = 1e6;
    let plots = all(&report);
    assert!(plots[0].1.contains("\n100000.00\n"), "{}", plots[0].1);
    assert!(!plots[0].1.contains("\n100\n"));
}
