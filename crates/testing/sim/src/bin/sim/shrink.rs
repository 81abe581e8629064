//! Shrinks the run of a failing seed to fewer events, faults and clients, as long as it still
//! fails.

use std::process::ExitCode;

use sim::{Failure, FaultKind, Options, run};

/// The maximum number of clients in any run.
const CLIENTS_MAX: usize = 8;

/// Removes events, fault kinds and clients until the run would pass with any fewer. Returns the
/// reduced options and their failure, or `None` if the seed passes.
pub(crate) fn shrink(seed: u64, options: Options) -> Option<(Options, Box<Failure>)> {
    let mut failure = run(seed, &options).err()?;
    // The number of clients is unlimited by default. Halving `usize::MAX` would take dozens of
    // useless runs.
    let mut best = Options { clients_max: options.clients_max.min(CLIENTS_MAX), ..options };
    loop {
        let before = (best.events, best.without, best.clients_max);
        for smaller in SHRINK_STEPS {
            let Some(smaller) = smaller(&best, &failure) else { continue };
            if let Err(found) = run(seed, &smaller) {
                best = smaller;
                failure = found;
            }
        }
        for kind in FaultKind::ALL {
            if best.without.contains(kind) {
                continue;
            }
            let smaller = Options { without: best.without.with(kind), ..best };
            if let Err(found) = run(seed, &smaller) {
                best = smaller;
                failure = found;
            }
        }
        if before == (best.events, best.without, best.clients_max) {
            let logged = run(seed, &Options { keeps_log: true, ..best }).err();
            return Some((best, logged.unwrap_or(failure)));
        }
    }
}

/// Returns the options for a smaller run, or `None` if this step cannot reduce them further.
type ShrinkStep = fn(&Options, &Failure) -> Option<Options>;

/// Steps that reduce the number of events or clients, by large and by small amounts.
const SHRINK_STEPS: [ShrinkStep; 5] = [
    |best, failure| fewer_events(best, failure.events),
    |best, failure| fewer_events(best, best.events.min(failure.events) / 2),
    |best, failure| fewer_events(best, best.events.min(failure.events) * 9 / 10),
    |best, _| fewer_clients(best, best.clients_max / 2),
    |best, _| fewer_clients(best, best.clients_max.saturating_sub(1)),
];

fn fewer_events(best: &Options, events: u64) -> Option<Options> {
    (events < best.events).then_some(Options { events, ..*best })
}

fn fewer_clients(best: &Options, clients_max: usize) -> Option<Options> {
    (0 < clients_max && clients_max < best.clients_max).then_some(Options { clients_max, ..*best })
}

/// Shrinks the run of a seed, and prints its log.
pub(crate) fn shrink_and_print(seed: u64, options: Options) -> ExitCode {
    let Some((best, failure)) = shrink(seed, options) else {
        println!("seed {seed} passed");
        return ExitCode::SUCCESS;
    };
    for line in &failure.log {
        println!("{line}");
    }
    println!("seed {seed}, after {} events: {}", failure.events, failure.violation);
    let without: Vec<String> = FaultKind::ALL
        .iter()
        .filter(|it| best.without.contains(**it))
        .map(ToString::to_string)
        .collect();
    print!("repeat with: --seed {seed} --events {} --clients {}", best.events, best.clients_max);
    println!(
        " --without {}{}",
        without.join(","),
        if best.autopilot { " --autopilot" } else { "" }
    );
    ExitCode::FAILURE
}
