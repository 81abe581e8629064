use std::time::Duration;

use super::{all, quantiles};
use crate::histogram::Histogram;
use crate::measure::Measure;
use crate::report::{Report, Sample, Timeline};

fn report() -> Report {
    let sample = |server, value| Sample {
        members: 1,
        load: "put, 1000 clients".to_owned(),
        measure: Measure::PerSecond,
        server,
        value,
    };
    let mut report = Report {
        servers: vec!["etcd".to_owned(), "etcdd".to_owned()],
        samples: vec![sample(0, 10.0), sample(1, 25.0)],
        ..Report::default()
    };
    let mut latencies = Histogram::default();
    (1..=1_000).for_each(|us| latencies.note(Duration::from_micros(us)));
    report.note_curve(0, 1, "put", &latencies);
    report.note_curve(1, 1, "put", &latencies);
    report.timelines.push(Timeline {
        members: 1,
        load: "1000 puts a second".to_owned(),
        server: 1,
        longest: vec![Duration::from_millis(3); 50],
        marks: vec![("compaction".to_owned(), Duration::from_secs(2))],
    });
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
    assert!(pictures[0].1.contains("put, 1000 clients, per second, 1 member"));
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
    report.samples[1].value = 1e6;
    let pictures = all(&report);
    assert!(pictures[0].1.contains("\n100000.00\n"), "{}", pictures[0].1);
    assert!(!pictures[0].1.contains("\n100\n"));
}
