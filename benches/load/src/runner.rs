//! Drives a benchmark: measures the servers one after the other in each round, collects their
//! metrics and failures in a report, and logs the progress.

use std::any::Any;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};
use std::{fs, io};

use crate::metric::Metric;
use crate::plot;
use crate::report::{LoadCase, Report, format_clock, format_value};
use crate::usage::MachineTime;
use crate::wire::BenchError;

/// A benchmark in progress, with its report so far.
#[derive(Debug)]
pub(crate) struct Runner {
    pub(crate) report: Report,
    /// The current cluster size, if the benchmark measures several sizes.
    pub(crate) members: Option<usize>,
    /// Text to append to the names of the current workloads.
    pub(crate) suffix: &'static str,
    /// The position of the server that is being measured.
    pub(crate) server: usize,
    /// The directory to which the report is saved after each step.
    pub(crate) output_dir: Option<PathBuf>,
    /// The estimated duration of the whole run, if known, and of the completed steps.
    pub(crate) estimated_total: Option<Duration>,
    completed: Duration,
    round: usize,
    started: Instant,
    machine: MachineTime,
}

impl Runner {
    pub(crate) fn new(report: Report) -> Self {
        Self {
            report,
            members: None,
            suffix: "",
            server: 0,
            output_dir: None,
            estimated_total: None,
            completed: Duration::ZERO,
            round: 1,
            started: Instant::now(),
            machine: MachineTime::now(),
        }
    }

    /// Calls `measure` once per server in each round. The servers must be in the same order as in
    /// the report. A failure ends only that call, and is reported under the name `load`.
    pub(crate) fn run_rounds<S>(
        &mut self,
        load: &str,
        contenders: &[S],
        rounds: usize,
        mut measure: impl FnMut(&mut Self, &S) -> Result<(), BenchError>,
    ) {
        for round in 1..=rounds {
            for (server, contender) in contenders.iter().enumerate() {
                self.round = round;
                self.server = server;
                self.run_step(load, |runner| measure(runner, contender));
            }
        }
    }

    /// Runs one step of a measurement. An error or a panic ends only this step, and is reported
    /// under the name `load`.
    pub(crate) fn run_step(
        &mut self,
        load: &str,
        step: impl FnOnce(&mut Self) -> Result<(), BenchError>,
    ) {
        if let Err(BenchError(reason)) = catch_panic(|| step(self)) {
            self.add_failure(load, &reason);
        }
    }

    /// Returns whether the current server is the server under test.
    pub(crate) fn is_tested(&self) -> bool {
        self.server == self.report.tested
    }

    pub(crate) fn case(&self, load: &str) -> LoadCase {
        LoadCase::new(&format!("{load}{}", self.suffix), self.members)
    }

    /// Adds metrics for the current server.
    pub(crate) fn add(&mut self, load: &str, metrics: &[Metric]) {
        for Metric(name, value, _) in metrics {
            self.log(load, &format!("{name}: {}", format_value(Some(*value))));
        }
        self.report.add(self.server, &self.case(load), metrics);
    }

    /// Adds a remark that does not fit into the table.
    pub(crate) fn add_note(&mut self, load: &str, text: &str) {
        self.report.notes.push(self.log(load, text));
    }

    pub(crate) fn add_failure(&mut self, load: &str, reason: &str) {
        eprint!("FAILED ");
        self.report.failures.push(self.log(load, reason));
    }

    /// Adds a completed step's estimated duration to the progress. Also saves the report, so that
    /// an aborted run still leaves results.
    pub(crate) fn completed(&mut self, estimate: Duration) {
        self.completed += estimate;
        let Some(directory) = &self.output_dir else { return };
        let mut files = plot::all(&self.report);
        files.push(("versus.md", self.report.markdown()));
        files.push(("versus.json", format!("{:#}\n", self.report.json())));
        if let Err(error) = files.iter().try_for_each(|(name, text)| save(directory, name, text)) {
            eprintln!("{error}");
        }
    }

    /// Prints the report. Returns whether nothing has failed.
    pub(crate) fn finish(&self) -> bool {
        print!("{}{}", self.report.markdown(), MachineTime::now().report_since(self.machine));
        self.report.failures.is_empty()
    }

    /// Prefixes `text` with the current workload, server and round, and returns the line. Also
    /// prints it with the elapsed time and the expected total.
    fn log(&self, load: &str, text: &str) -> String {
        let elapsed = self.started.elapsed();
        let total = self.estimated_total.map_or_else(String::new, |estimated_total| {
            let share = self.completed.as_secs_f64() / estimated_total.as_secs_f64().max(1.0);
            // After 5% of the run, the elapsed time predicts the total better than the plan does.
            let total =
                if share > 0.05 { elapsed.div_f64(share.min(1.0)) } else { estimated_total };
            format!(" of about {}", format_clock(total))
        });
        let round = if self.round > 1 { format!(", round {}", self.round) } else { String::new() };
        let line =
            format!("{}, {}{round}: {text}", self.case(load), self.report.servers[self.server]);
        eprintln!("[{}{total}] {line}", format_clock(elapsed));
        line
    }
}

/// Runs a measurement, and converts a panic into an error. The `integration` crate panics if a
/// server does not start or behave as expected.
pub(crate) fn catch_panic<T>(
    measure: impl FnOnce() -> Result<T, BenchError>,
) -> Result<T, BenchError> {
    catch_unwind(AssertUnwindSafe(measure)).unwrap_or_else(|panic| Err(BenchError(reason(&*panic))))
}

/// Returns the message of a panic.
pub(crate) fn reason(panic: &(dyn Any + Send)) -> String {
    let text = panic.downcast_ref::<String>().map(String::as_str);
    text.or_else(|| panic.downcast_ref::<&str>().copied()).unwrap_or("a panic").to_owned()
}

/// Replaces a file atomically, so that an aborted run leaves no truncated file. Creates the
/// directory if necessary.
pub(crate) fn save(directory: &Path, name: &str, text: &str) -> io::Result<()> {
    let new = directory.join(format!(".{name}"));
    fs::create_dir_all(directory)
        .and_then(|()| fs::write(&new, text))
        .and_then(|()| fs::rename(&new, directory.join(name)))
        .map_err(|error| {
            io::Error::other(format!("cannot write to {}: {error}", directory.display()))
        })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::metric::Goal;

    #[test]
    fn a_panic_fails_only_one_measurement_and_finished_steps_are_saved() {
        let dir = tempfile::TempDir::new().expect("a temporary folder");
        let mut runner = Runner::new(Report::new(vec!["a".into(), "b".into()], "here"));
        runner.output_dir = Some(dir.path().join("new"));
        runner.run_rounds("put", &[Some(4.0), None], 2, |runner, seconds| {
            runner.add("put", &[Metric("seconds", seconds.expect("no start"), Goal::Cost)]);
            runner.completed(Duration::ZERO);
            Ok(())
        });
        assert_eq!(runner.report.failures, ["put, b: no start", "put, b, round 2: no start"]);
        assert!(!runner.finish());
        let read = |name| fs::read_to_string(dir.path().join("new").join(name)).expect("a file");
        assert!(read("versus.md").ends_with("| seconds | 4 | – |\n\nFAILED: put, b: no start\n"));
        assert!(read("versus.json").contains("\"median\": 4.0"));
    }
}
