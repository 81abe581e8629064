//! Plots the samples of the Kubernetes workload over time, with one panel per series and one line
//! per server.

use std::collections::BTreeMap;
use std::time::Duration;

use super::samples::{Sample, series};
use crate::plot::chart::{LIGHT_GREY, Panel, Scale, panels};
use crate::report::Report;
use crate::usage::MIB;

/// For each panel: its title, its series, the divisor that converts samples to the unit in the
/// title, and its scale.
const PANELS: [(&str, &str, f64, Scale); 9] = [
    ("updates, p99 ms", series::UPDATE_P99, 1.0, Scale::Logarithmic),
    ("pages of 500 objects, p99 ms", series::LIST_P99, 1.0, Scale::Logarithmic),
    ("watch events, p99 ms", series::WATCH_P99, 1.0, Scale::Logarithmic),
    ("data directory, MiB", series::DATA_BYTES, MIB, Scale::Linear),
    ("of it the engine's files, MiB", series::ENGINE_BYTES, MIB, Scale::Linear),
    ("dbSizeInUse, MiB", series::DB_IN_USE_BYTES, MIB, Scale::Linear),
    ("resident memory, MiB", series::RESIDENT_BYTES, MIB, Scale::Linear),
    ("file descriptors", series::DESCRIPTORS, 1.0, Scale::Linear),
    ("CPU seconds since the start", series::CPU_SECONDS, 1.0, Scale::Linear),
];

/// Draws the samples of the report's servers as SVG. Per-member series show the mean over all
/// members. A vertical line marks each restart.
pub(super) fn draw(report: &Report, samples: &[Sample], interval: Duration) -> Option<String> {
    let restarts = samples.iter().filter(|sample| sample.series == series::RESTART);
    let marks = restarts.map(|sample| (sample.at.as_secs_f64() / 60.0, String::new(), LIGHT_GREY));
    let mut all = Vec::new();
    for (title, series, unit, scale) in PANELS {
        let line = |system| (system, points(samples, system, series, unit, interval));
        let lines = (0..report.servers.len()).map(line).filter(|(_, points)| !points.is_empty());
        let lines = lines.collect();
        let marks = marks.clone().collect();
        all.push(Panel { title: title.to_owned(), lines, marks, scale });
    }
    all.retain(|panel| !panel.lines.is_empty());
    let title = "Each member in the course of the run (minutes); grey lines: a member restarts";
    panels(title, &report.servers, &all)
}

/// Returns a point for each sampling interval: its time in minutes, and the mean of its samples.
fn points(
    samples: &[Sample],
    system: usize,
    series: &str,
    unit: f64,
    interval: Duration,
) -> Vec<(f64, f64)> {
    let mut slots = BTreeMap::<u64, (f64, f64)>::new();
    for sample in samples {
        if sample.system == system && sample.series == series {
            let slot = (sample.at.as_secs_f64() / interval.as_secs_f64()).round() as u64;
            let (sum, count) = slots.entry(slot).or_default();
            *sum += sample.value / unit;
            *count += 1.0;
        }
    }
    let minutes = interval.as_secs_f64() / 60.0;
    slots.into_iter().map(|(slot, (sum, count))| (slot as f64 * minutes, sum / count)).collect()
}
