//! Summarizes a run of the Kubernetes workload as a table, and decides whether it passed.

use std::ops::Range;
use std::time::Duration;

use super::clients::ClientResults;
use super::lists::PAGE_LEN;
use super::samples::{Sample, mean, series, values};
use super::{MEMBERS, Scenario, growth};
use crate::metric::{Goal, Metric};
use crate::report::{LoadCase, Report, format_clock};
use crate::usage::MIB;

/// Builds a report with the metrics, errors and violations of all clusters. The only target is that
/// the server under test violated no guarantee, and that its resource usage stopped growing.
pub(super) fn report(
    servers: Vec<String>,
    scenario: Scenario,
    samples: &[Sample],
    measured: &[ClientResults],
) -> Report {
    let seconds = scenario.duration.as_secs_f64();
    let rate = scenario.updates_per_second;
    let settings =
        format!("{} minutes, {rate} updates a second, {MEMBERS} members", seconds / 60.0);
    let mut report = Report::new(servers, &settings);
    for (system, ClientResults { updates, pages, watch_delays, findings, .. }) in
        measured.iter().enumerate()
    {
        let mut add =
            |load: &str, all: &[Metric]| report.add(system, &LoadCase::new(load, None), all);
        add("updates", &[Metric("per second", updates.len() as f64 / seconds, Goal::Rate)]);
        add("updates", &Metric::latencies(updates));
        add(&format!("pages of {PAGE_LEN} objects"), &Metric::latencies(pages));
        add("watch events", &Metric::latencies(watch_delays));
        add("all requests", &[Metric("errors", findings.total_errors() as f64, Goal::Cost)]);
        let grown = growth::find(samples, system, scenario.duration);
        let violations = findings.violations as f64 + grown.len() as f64;
        add("the whole run", &[Metric("violations", violations, Goal::AtMost(0.0))]);
        summarize_members(system, samples, |load, name, cost| {
            add(load, &[Metric(name, cost, Goal::Cost)])
        });
        let name = &report.servers[system];
        let errors = findings.errors.iter();
        report.notes.extend(errors.map(|(reason, count)| format!("{name}: {count} × {reason}")));
        let texts = findings.descriptions.iter().chain(&grown);
        report.notes.extend(texts.map(|text| format!("{name}: VIOLATION: {text}")));
    }
    report
}

/// Summarizes the resource usage of a cluster's members. Calls `add_metric` with each row label,
/// metric name and value.
fn summarize_members(
    system: usize,
    samples: &[Sample],
    mut add_metric: impl FnMut(&str, &'static str, f64),
) {
    let always = || Duration::ZERO..Duration::MAX;
    let numbers = [
        ("each member, mean", "resident MiB", series::RESIDENT_BYTES, MIB),
        ("each member, mean", "of it anonymous", series::ANONYMOUS_BYTES, MIB),
        ("each member, mean", "file descriptors", series::DESCRIPTORS, 1.0),
        ("each data directory, mean", "disk MiB", series::DATA_BYTES, MIB),
        ("each engine's files, mean", "disk MiB", series::ENGINE_BYTES, MIB),
        ("dbSize, mean", "disk MiB", series::DB_BYTES, MIB),
        ("dbSizeInUse, mean", "disk MiB", series::DB_IN_USE_BYTES, MIB),
    ];
    for (load, measure, series, unit) in numbers {
        if let Some(mean) = mean(values(samples, system, series, always())) {
            add_metric(load, measure, mean / unit);
        }
    }
    let highest = |series| values(samples, system, series, always()).fold(0.0, f64::max) / MIB;
    let resident = highest(series::RESIDENT_BYTES);
    add_metric("largest member", "resident MiB", resident);
    let disk = highest(series::DATA_BYTES);
    add_metric("largest data directory", "disk MiB", disk);
    let of_member = |member| {
        let cpu = |sample: &&Sample| {
            (sample.system, sample.member) == (system, Some(member))
                && sample.series == series::CPU_SECONDS
        };
        samples.iter().filter(cpu).map(|sample| sample.value).fold(0.0, f64::max)
    };
    let cpu_seconds = (0..MEMBERS).map(of_member).sum();
    add_metric("all members", "CPU s", cpu_seconds);
}

/// Formats a log line with the progress of the run and each cluster's recent measurements.
pub(super) fn progress_line(
    names: &[String],
    samples: &[Sample],
    scenario: Scenario,
    recent: Range<Duration>,
) -> String {
    let mut line = format!("[{} of {}]", format_clock(recent.end), format_clock(scenario.duration));
    for (system, name) in names.iter().enumerate() {
        let recent = |series| mean(values(samples, system, series, recent.clone())).unwrap_or(0.0);
        let violations = recent("violations").ceil();
        line += &format!(
            " {name}: updates p99 {:.1} ms, {:.0} MiB on disk, {:.0} MiB resident, {violations} \
             violations;",
            recent(series::UPDATE_P99),
            recent(series::DATA_BYTES) / MIB,
            recent(series::RESIDENT_BYTES) / MIB,
        );
    }
    line
}
