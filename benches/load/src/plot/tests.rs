use std::time::Duration;

use super::{all, quantiles};
use crate::figure::{Figure, Goal};
use crate::histogram::Histogram;
use crate::report::{Case, Report, Timeline};

fn report() -> Report {
    let mut report = Report::new(vec!["etcd".to_owned(), "etcdd".to_owned()], "here");
    let case = Case::new("put, 1000 clients", Some(1));
    let mut latencies = Histogram::default();
    (1..=1_000).for_each(|us| latencies.note(Duration::from_micros(us)));
    for (server, value) in [(0, 10.0), (1, 25.0)] {
        report.add(server, &case, &[Figure("per second", value, Goal::Rate)]);
        report.add_curve(server, case.clone(), &latencies);
    }
    let (longest_ms, marks) = (vec![3.0; 50], vec![("compaction", 2.0)]);
    report.timelines.push(Timeline { case, server: 1, longest_ms, marks });
    report
}

#[test]
fn there_is_a_plot_for_each_kind_of_data() {
    assert!(all(&Report::default()).is_empty());
    let pictures = all(&report());
    let names: Vec<_> = pictures.iter().map(|(name, _)| *name).collect();
    assert_eq!(names, ["better.svg", "latency.svg", "maintenance.svg"]);
    for (name, text) in &pictures {
        assert!(text.starts_with("<svg ") && text.ends_with("</svg>\n"), "{name}");
        assert!(!text.contains("NaN") && !text.contains("inf"), "{name}: {text}");
    }
    assert!(pictures[0].1.contains("put, 1000 clients, 1 member, per second"));
    assert!(pictures[0].1.contains("\n2.50\n"));
    // Each server's colour appears in its name and in its line.
    assert_eq!(["#C2410C", "#1D4ED8"].map(|rgb| pictures[1].1.matches(rgb).count()), [2, 2]);
}

#[test]
fn shares_are_counted_in_nines() {
    let mut latencies = Histogram::default();
    (1..=100_000).for_each(|us| latencies.note(Duration::from_micros(us)));
    let shares = quantiles(&latencies);
    assert!((shares[0].1 - 50.0).abs() < 1.0, "{:?}", shares[0]);
    assert!((shares[37].1 - 100.0).abs() < 1.0, "{:?}", shares[37]);
    assert!(shares.windows(2).all(|pair| pair[0].1 <= pair[1].1));
}

#[test]
fn long_bars_are_cut() {
    let mut report = report();
    report.lines[0].rounds[1][0] = 1e6;
    let pictures = all(&report);
    assert!(pictures[0].1.contains("\n100000.00\n"), "{}", pictures[0].1);
    assert!(!pictures[0].1.contains("\n100\n"));
}
