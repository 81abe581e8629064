//! Soak testing: runs many seeds on all cores, and adds up their reports.

use std::collections::BTreeMap;
use std::hash::{BuildHasher, Hasher};
use std::process::ExitCode;
use std::sync::atomic::{AtomicU64, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use sim::{Failure, FaultKind, Options, Report, Tally, Violation, run};

use crate::ledger;

/// One in this many seeds is run twice, to check that the simulation is deterministic.
const RERUN_EVERY: u64 = 100;

/// How often progress is printed.
const PROGRESS_EVERY: Duration = Duration::from_secs(15);

/// When a soak test stops: after a number of seeds, or after a wall-clock time.
#[derive(Clone, Copy, Debug)]
pub(crate) enum SoakLimit {
    Runs(u64),
    Time(Duration),
}

/// A run of many seeds.
pub(crate) struct Soak {
    pub(crate) first: u64,
    pub(crate) until: SoakLimit,
    pub(crate) ledger: bool,
    pub(crate) options: Options,
}

/// The sum of the reports of all seeds.
#[derive(Default)]
pub(crate) struct SoakTotals {
    pub(crate) seeds: u64,
    pub(crate) events: u64,
    pub(crate) faults: BTreeMap<FaultKind, u64>,
    /// How many frames were lost, duplicated or delayed.
    pub(crate) disturbed: u64,
    pub(crate) tally: Tally,
    pub(crate) completed: u64,
    pub(crate) compared: u64,
    /// The number of calls that were linearized. `too_hard` counts the histories on which the
    /// search gave up.
    pub(crate) ordered: u64,
    pub(crate) too_hard: u64,
    pub(crate) simulated: Duration,
    pub(crate) reruns: u64,
    pub(crate) violations: Vec<(u64, Box<Failure>)>,
}

impl SoakTotals {
    fn add(&mut self, report: &Report) {
        self.events += report.events;
        for (kind, count) in &report.faults {
            *self.faults.entry(*kind).or_default() += count;
        }
        self.disturbed += report.disturbed;
        self.tally.merge(&report.tally);
        self.completed += report.completed;
        self.compared += report.compared;
        self.ordered += report.ordered;
        self.too_hard += report.too_hard;
        self.simulated += report.simulated;
    }

    /// The number of faults, including those of the network.
    pub(crate) fn all_faults(&self) -> u64 {
        self.faults.values().sum::<u64>() + self.disturbed
    }

    pub(crate) fn hours(&self) -> f64 {
        self.simulated.as_secs_f64() / 3600.0
    }
}

impl Soak {
    /// Runs all seeds and prints the results.
    pub(crate) fn run(&self) -> ExitCode {
        let started = Instant::now();
        let cpu_start = cpu_time();
        let version = ledger::git_version().unwrap_or_else(|| "unknown".into());
        let next = AtomicU64::new(0);
        let total = Mutex::new(SoakTotals::default());
        let last_printed = Mutex::new(started);
        let cores = thread::available_parallelism().map_or(1, usize::from);
        thread::scope(|scope| {
            for _ in 0..cores {
                scope.spawn(|| {
                    loop {
                        let nth = next.fetch_add(1, Ordering::Relaxed);
                        let ends = match self.until {
                            SoakLimit::Runs(runs) => nth >= runs,
                            SoakLimit::Time(span) => started.elapsed() >= span,
                        };
                        if ends {
                            return;
                        }
                        self.run_seed(nth, &total);
                        self.print_progress(&last_printed, &total, started.elapsed());
                    }
                });
            }
        });
        let total = total.into_inner();
        let cpu = cpu_start.and_then(|started| Some(cpu_time()?.saturating_sub(started)));
        let minutes = cpu.unwrap_or(started.elapsed()).as_secs_f64() / 60.0;
        self.print_summary((&total, &version), started.elapsed(), minutes)
    }

    fn run_seed(&self, nth: u64, total: &Mutex<SoakTotals>) {
        let seed = self.first.wrapping_add(nth);
        let result = run(seed, &self.options);
        let is_rerun = nth.is_multiple_of(RERUN_EVERY);
        let differs = is_rerun && run(seed, &self.options) != result;
        let mut total = total.lock();
        total.seeds += 1;
        total.reruns += u64::from(is_rerun);
        let result = if differs {
            let violation = Violation::new("two runs of this seed differ");
            Err(Box::new(Failure { violation, events: 0, log: Vec::new() }))
        } else {
            result
        };
        match result {
            Ok(report) => total.add(&report),
            Err(failure) => {
                println!("seed {seed}, after {} events: {}", failure.events, failure.violation);
                total.violations.push((seed, failure));
            }
        }
    }

    /// Prints the progress and the estimated remaining time, at most once per [`PROGRESS_EVERY`].
    fn print_progress(
        &self,
        last_printed: &Mutex<Instant>,
        total: &Mutex<SoakTotals>,
        elapsed: Duration,
    ) {
        let mut last_printed = last_printed.lock();
        if last_printed.elapsed() < PROGRESS_EVERY {
            return;
        }
        *last_printed = Instant::now();
        let total = total.lock();
        let seeds = total.seeds;
        let violations = total.violations.len();
        let expected = match self.until {
            SoakLimit::Runs(runs) => elapsed.mul_f64(runs as f64 / seeds.max(1) as f64),
            SoakLimit::Time(span) => span,
        };
        eprintln!(
            "{seeds} seeds, {:.1} hours simulated, {violations} violations, {:.0?} to go",
            total.hours(),
            expected.saturating_sub(elapsed)
        );
    }

    fn print_summary(
        &self,
        (total, version): (&SoakTotals, &str),
        wall: Duration,
        minutes: f64,
    ) -> ExitCode {
        println!(
            "{} seeds from {}: {} events, {:.1} hours simulated, {} faults, {} requests answered, \
             {} facts compared, {} calls put in order, {} histories too hard to order, {} seeds \
             run twice, {} violations, in {wall:.0?}",
            total.seeds,
            self.first,
            total.events,
            total.hours(),
            total.all_faults(),
            total.completed,
            total.compared,
            total.ordered,
            total.too_hard,
            total.reruns,
            total.violations.len(),
        );
        println!(
            "a CPU minute: {:.1} hours simulated, {:.0} events, {:.0} faults",
            total.hours() / minutes,
            total.events as f64 / minutes,
            total.all_faults() as f64 / minutes,
        );
        let kinds: Vec<String> =
            total.faults.iter().map(|(kind, count)| format!("{kind} {count}")).collect();
        println!("faults: {}, frames disturbed {}", kinds.join(", "), total.disturbed);
        let counts: Vec<String> =
            total.tally.iter().map(|(what, times)| format!("{what} {times}")).collect();
        println!("situations: {}", counts.join(", "));
        if self.ledger
            && let Err(error) = ledger::append(self, (total, version), minutes)
        {
            eprintln!("cannot write the ledger: {error}");
            return ExitCode::FAILURE;
        }
        if total.violations.is_empty() { ExitCode::SUCCESS } else { ExitCode::FAILURE }
    }
}

/// A random seed, which most likely has not been run before.
pub(crate) fn random_seed() -> u64 {
    std::collections::hash_map::RandomState::new().build_hasher().finish() >> 16
}

/// The CPU time of all threads; `None` if it is not available.
pub(crate) fn cpu_time() -> Option<Duration> {
    /// The kernel counts CPU time in these units.
    const TICKS_PER_SECOND: u32 = 100;
    let stat = std::fs::read_to_string("/proc/self/stat").ok()?;
    // Skip the process name, which may contain spaces and parentheses. Fields 11 and 12 after it
    // are the user and system time.
    let fields: Vec<&str> = stat.rsplit_once(')')?.1.split_whitespace().collect();
    let ticks = |nth: usize| fields.get(nth)?.parse::<u64>().ok();
    let all = ticks(11)? + ticks(12)?;
    Some(Duration::from_secs(all) / TICKS_PER_SECOND)
}
