//! Collects measurements and saves them after each step, so that an aborted run has results too.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use crate::measure::Measure;
use crate::outcome::Outcome;
use crate::plot;
use crate::report::{Report, Sample, Timeline};
use crate::upkeep::{Phase, Upkeep};

/// A report that grows during a run. The recorder also saves its files and prints the progress.
#[derive(Debug)]
pub struct Recorder {
    report: Report,
    folder: Option<PathBuf>,
    started: Instant,
    /// The estimated duration of the whole run, and of the steps that are done.
    planned: Duration,
    done: Duration,
    /// The server that is measured: its position, the number of members, and a text with both.
    turn: (usize, usize, String),
}

impl Recorder {
    /// Begins with an empty report. Files are written only if there is a `folder`.
    pub fn new(report: Report, folder: Option<PathBuf>, planned: Duration) -> Self {
        let turn = (0, 0, String::new());
        Self { report, folder, started: Instant::now(), planned, done: Duration::ZERO, turn }
    }

    /// The measurements so far.
    pub fn report(&self) -> &Report {
        &self.report
    }

    /// The finished report.
    pub(crate) fn into_report(self) -> Report {
        self.report
    }

    /// Attributes the following measurements to the server at this position, with this number of
    /// members.
    pub(crate) fn begin_turn(&mut self, server: usize, members: usize, words: String) {
        self.turn = (server, members, words);
    }

    /// Adds a number to the report, and prints it.
    pub(crate) fn note(&mut self, load: &str, measure: Measure, value: f64) {
        let (server, members, _) = self.turn;
        self.say(&format!("{load}: {value:.4} {}", measure.name()));
        let load = load.to_owned();
        self.report.samples.push(Sample { members, load, measure, server, value });
    }

    /// Adds throughput, latencies and CPU time of a load.
    pub(crate) fn note_outcome(&mut self, load: &str, outcome: &Outcome) {
        self.note_failures(load, outcome);
        if outcome.answered == 0 {
            return self.fail(&format!("{load}: no response in the measured time"));
        }
        self.note(load, Measure::PerSecond, outcome.per_second());
        self.note_latencies(load, outcome);
        self.note(load, Measure::CpuPerThousand, outcome.cpu_per_thousand());
        self.note(load, Measure::OwnCpuUs, outcome.own_cpu_us());
    }

    /// Adds the latencies of a load.
    pub(crate) fn note_latencies(&mut self, load: &str, outcome: &Outcome) {
        for (measure, share) in
            [(Measure::P50Ms, 0.5), (Measure::P99Ms, 0.99), (Measure::P999Ms, 0.999)]
        {
            self.note(load, measure, outcome.latencies.quantile_ms(share));
        }
        let (server, members, _) = self.turn;
        self.report.note_curve(server, members, load, &outcome.latencies);
    }

    /// Adds the latencies of the puts that were due in a phase of [`upkeep`](crate::upkeep()).
    pub(crate) fn note_phase(&mut self, load: &str, phase: &Phase) {
        self.note_failures(load, &phase.outcome);
        self.note_latencies(load, &phase.outcome);
        let longest = phase.outcome.latencies.longest();
        self.note(load, Measure::LongestMs, longest.as_secs_f64() * 1_000.0);
        if phase.outcome.answered > 0 {
            self.note(load, Measure::CpuPerThousand, phase.outcome.cpu_per_thousand());
        }
    }

    /// Adds the longest latency of each slot of time.
    pub(crate) fn note_timeline(&mut self, load: &str, upkeep: Upkeep) {
        let (server, members, _) = self.turn;
        let marks = [("compaction", &upkeep.compaction), ("Defragment", &upkeep.defragment)];
        let marks = marks.map(|(name, phase)| (name.to_owned(), phase.began)).to_vec();
        let load = load.to_owned();
        let longest = upkeep.timeline;
        self.report.timelines.push(Timeline { members, load, server, longest, marks });
    }

    fn note_failures(&mut self, load: &str, outcome: &Outcome) {
        if outcome.failed > 0 {
            let reason = outcome.failure.as_deref().unwrap_or("unknown reason");
            let failed = outcome.failed;
            self.fail(&format!("{load}: {failed} failed requests, the last one with: {reason}"));
        }
    }

    /// Adds a failure.
    pub(crate) fn fail(&mut self, what: &str) {
        self.say(&format!("FAILED: {what}"));
        self.report.failures.push(format!("{}: {what}", self.turn.2));
    }

    /// Counts a step as done that was estimated to take this long, and saves the report.
    pub(crate) fn done(&mut self, estimate: Duration) {
        self.done += estimate;
        if let Err(error) = self.save() {
            eprintln!("cannot write the results: {error}");
        }
    }

    /// Prints a line with the elapsed and the expected time, the current server, and `what`.
    fn say(&self, what: &str) {
        let elapsed = self.started.elapsed();
        let share = self.done.as_secs_f64() / self.planned.as_secs_f64().max(1.0);
        // After 5 % of the run, the elapsed time predicts the total better than the plan does.
        let total = if share > 0.05 { elapsed.div_f64(share.min(1.0)) } else { self.planned };
        eprintln!("[{} of about {}] {}: {what}", clock(elapsed), clock(total), self.turn.2);
    }

    fn save(&self) -> io::Result<()> {
        let Some(folder) = &self.folder else { return Ok(()) };
        fs::create_dir_all(folder)?;
        let write = |name: &str, text: &str| write_whole(folder, name, text);
        write("versus.md", &self.report.markdown())?;
        write("versus.json", &format!("{:#}\n", self.report.json()))?;
        for (name, text) in plot::all(&self.report) {
            write(name, &text)?;
        }
        Ok(())
    }
}

/// Replaces a file atomically, so that an aborted run leaves no truncated file.
pub(crate) fn write_whole(folder: &Path, name: &str, text: &str) -> io::Result<()> {
    let new = folder.join(format!(".{name}"));
    fs::write(&new, text)?;
    fs::rename(new, folder.join(name))
}

pub(crate) fn clock(time: Duration) -> String {
    format!("{}:{:02}", time.as_secs() / 60, time.as_secs() % 60)
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::time::Duration;

    use super::{Recorder, clock};
    use crate::measure::Measure;
    use crate::outcome::Outcome;
    use crate::report::Report;

    #[test]
    fn finished_steps_are_saved() {
        let dir = tempfile::TempDir::new().expect("a temporary folder");
        let servers = vec!["a".to_owned(), "b".to_owned()];
        let report = Report { servers, ..Report::default() };
        let planned = Duration::from_secs(60);
        let mut recorder = Recorder::new(report, Some(dir.path().join("new")), planned);
        recorder.begin_turn(0, 1, "a, 1 member".to_owned());
        recorder.note("put", Measure::Seconds, 4.0);
        recorder.done(Duration::from_secs(30));
        recorder.note("put", Measure::DiskMib, 5.0);
        let read = |name| fs::read_to_string(dir.path().join("new").join(name)).expect("a file");
        assert!(read("versus.md").contains("| put | seconds | 4.00 / – |"));
        assert!(!read("versus.md").contains("disk"));
        assert!(read("versus.json").contains("\"median\": 4.0"));
    }

    #[test]
    fn a_failed_load_is_reported_without_samples() {
        let mut recorder = Recorder::new(Report::default(), None, Duration::from_secs(60));
        recorder.begin_turn(0, 1, "a, 1 member".to_owned());
        let mut outcome = Outcome::default();
        outcome.fail("too many requests".to_owned());
        recorder.note_outcome("put", &outcome);
        let report = recorder.report();
        assert!(report.samples.is_empty());
        assert_eq!(report.failures.len(), 2);
        let failure = "a, 1 member: put: 1 failed requests, the last one with: too many";
        assert!(report.failures[0].contains(failure));
    }

    #[test]
    fn clocks_have_minutes() {
        assert_eq!(clock(Duration::from_secs(1_505)), "25:05");
    }
}
