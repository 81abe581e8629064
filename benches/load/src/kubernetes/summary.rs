//! The results of a run as a table, and the decision whether it was successful.

use std::fs;
use std::io;
use std::ops::Range;
use std::path::Path;
use std::thread;
use std::time::Duration;

use super::clients::Measured;
use super::lists::PAGE_LEN;
use super::samples::{Sample, mean, series, values};
use super::{MEMBERS, Scenario, growth, picture};
use crate::histogram::Histogram;
use crate::measure::Measure;
use crate::recorder::{clock, write_whole};
use crate::report::{Report, Sample as Number};
use crate::usage::MIB;

/// The results of a run.
#[derive(Debug)]
pub struct Summary {
    report: Report,
    picture: Option<String>,
    measured: Vec<Measured>,
    /// The growth that [`growth::find`] reports, for each system.
    grown: Vec<Vec<String>>,
}

impl Summary {
    pub(super) fn new(
        servers: Vec<String>,
        scenario: Scenario,
        samples: Vec<Sample>,
        measured: Vec<Measured>,
    ) -> Self {
        let cores = thread::available_parallelism().map_or(1, usize::from);
        let conditions = format!(
            "{} minutes, {} updates a second, {MEMBERS} members; all members and the generator \
             share {cores} cores.",
            scenario.duration.as_secs_f64() / 60.0,
            scenario.updates_per_second,
        );
        let mut report = Report { servers, conditions, ..Report::default() };
        for (system, measured) in measured.iter().enumerate() {
            note_clients(&mut report, system, scenario, measured);
            note_members(&mut report, system, &samples);
        }
        let (duration, interval) = (scenario.duration, scenario.sample_interval());
        let grown = (0..measured.len()).map(|system| growth::find(&samples, system, duration));
        Self {
            grown: grown.collect(),
            picture: picture::draw(&report, &samples, interval),
            report,
            measured,
        }
    }

    /// Whether the candidate has violated no guarantee, and has stopped growing. Problems of a
    /// reference do not count.
    pub fn is_good(&self) -> bool {
        let has_kept = self.measured.last().is_some_and(|last| last.findings.violations == 0);
        has_kept && self.grown.last().is_some_and(Vec::is_empty)
    }

    /// The table, and all errors and violations.
    pub fn markdown(&self) -> String {
        let mut text = self.report.markdown();
        for (system, measured) in self.measured.iter().enumerate() {
            let (findings, grown) = (&measured.findings, &self.grown[system]);
            let violations = findings.violations + grown.len() as u64;
            let name = &self.report.servers[system];
            text +=
                &format!("\n{name}: {violations} violations, {} errors\n", findings.errors_all());
            let errors = findings.errors.iter();
            let lines = errors.map(|(reason, count)| format!("{count} × {reason}"));
            let violations = findings.texts.iter().chain(grown);
            let lines = lines.chain(violations.map(|violation| format!("VIOLATION: {violation}")));
            for (position, line) in lines.enumerate() {
                text += &format!("{}- {line}\n", if position == 0 { "\n" } else { "" });
            }
        }
        text
    }

    /// Writes the table and the plot to a folder.
    ///
    /// # Errors
    ///
    /// If the files cannot be written.
    pub fn write(&self, folder: &Path) -> io::Result<()> {
        fs::create_dir_all(folder)?;
        let mut text = format!("# The load of a Kubernetes control plane\n\n{}", self.markdown());
        if let Some(picture) = &self.picture {
            write_whole(folder, "kubernetes.svg", picture)?;
            text += "\n![The course of the run](kubernetes.svg)\n";
        }
        write_whole(folder, "KUBERNETES.md", &text)
    }
}

/// Adds numbers of one load.
fn note(report: &mut Report, server: usize, load: &str, numbers: &[(Measure, f64)]) {
    let number = |&(measure, value): &(Measure, f64)| Number {
        members: MEMBERS,
        load: load.to_owned(),
        measure,
        server,
        value,
    };
    report.samples.extend(numbers.iter().map(number));
}

fn note_clients(report: &mut Report, system: usize, scenario: Scenario, measured: &Measured) {
    let times = |latencies: &Histogram| {
        [(Measure::P50Ms, 0.5), (Measure::P99Ms, 0.99), (Measure::LongestMs, 1.0)]
            .map(|(measure, share)| (measure, latencies.quantile_ms(share)))
    };
    let per_second = measured.updates.len() as f64 / scenario.duration.as_secs_f64();
    note(report, system, "updates", &[(Measure::PerSecond, per_second)]);
    note(report, system, "updates", &times(&measured.updates));
    let page = format!("pages of {PAGE_LEN} objects");
    note(report, system, &page, &times(&measured.pages));
    note(report, system, "watch events", &times(&measured.delays));
    let errors = measured.findings.errors_all() as f64;
    note(report, system, "all requests", &[(Measure::Errors, errors)]);
}

fn note_members(report: &mut Report, system: usize, samples: &[Sample]) {
    let always = || Duration::ZERO..Duration::MAX;
    let numbers = [
        ("each member, mean", Measure::ResidentMib, series::RESIDENT_BYTES, MIB),
        ("each member, mean", Measure::AnonymousMib, series::ANONYMOUS_BYTES, MIB),
        ("each member, mean", Measure::Descriptors, series::DESCRIPTORS, 1.0),
        ("each data directory, mean", Measure::DiskMib, series::DATA_BYTES, MIB),
        ("each engine's files, mean", Measure::DiskMib, series::ENGINE_BYTES, MIB),
        ("dbSize, mean", Measure::DiskMib, series::DB_BYTES, MIB),
        ("dbSizeInUse, mean", Measure::DiskMib, series::DB_IN_USE_BYTES, MIB),
    ];
    for (load, measure, series, unit) in numbers {
        if let Some(mean) = mean(values(samples, system, series, always())) {
            note(report, system, load, &[(measure, mean / unit)]);
        }
    }
    let highest = |series| values(samples, system, series, always()).fold(0.0, f64::max) / MIB;
    let resident = highest(series::RESIDENT_BYTES);
    note(report, system, "largest member", &[(Measure::ResidentMib, resident)]);
    let disk = highest(series::DATA_BYTES);
    note(report, system, "largest data directory", &[(Measure::DiskMib, disk)]);
    let of_member = |member| {
        let cpu = |sample: &&Sample| {
            (sample.system, sample.member) == (system, Some(member))
                && sample.series == series::CPU_SECONDS
        };
        samples.iter().filter(cpu).map(|sample| sample.value).fold(0.0, f64::max)
    };
    let cpu_seconds = (0..MEMBERS).map(of_member).sum();
    note(report, system, "all members", &[(Measure::CpuSeconds, cpu_seconds)]);
}

/// A line for the log: the progress of the run, and the recent measurements of each system.
pub(super) fn progress(
    names: &[String],
    samples: &[Sample],
    scenario: Scenario,
    lately: Range<Duration>,
) -> String {
    let mut line = format!("[{} of {}]", clock(lately.end), clock(scenario.duration));
    for (system, name) in names.iter().enumerate() {
        let lately = |series| mean(values(samples, system, series, lately.clone())).unwrap_or(0.0);
        let violations = lately("violations").ceil();
        line += &format!(
            " {name}: updates p99 {:.1} ms, {:.0} MiB on disk, {:.0} MiB resident, {violations} \
             violations;",
            lately(series::UPDATE_P99),
            lately(series::DATA_BYTES) / MIB,
            lately(series::RESIDENT_BYTES) / MIB,
        );
    }
    line
}
