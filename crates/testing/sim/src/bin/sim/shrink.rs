//! Shortens the run of a failing seed, as long as it still fails.

use std::process::ExitCode;

use sim::{Failure, FaultKind, Options, run};

/// The maximum number of clients of a world.
const CLIENTS_MAX: usize = 8;

/// Runs fewer events, and leaves out faults and clients, until nothing more can be left out.
/// Returns the options that remain, and the failure.
pub(crate) fn shrink(seed: u64, options: Options) -> Option<(Options, Box<Failure>)> {
    let mut failure = run(seed, &options).err()?;
    // By default there is no limit of clients. Halving `usize::MAX` would take dozens of useless
    // runs.
    let mut best = Options { clients_max: options.clients_max.min(CLIENTS_MAX), ..options };
    loop {
        let before = (best.events, best.without, best.clients_max);
        for smaller in SHRINK_STEPS {
            let Some(smaller) = smaller(&best, &failure) else { continue };
            if let Err(found) = run(seed, &smaller) {
                (best, failure) = (smaller, found);
            }
        }
        for kind in FaultKind::ALL {
            if best.without.contains(kind) {
                continue;
            }
            let smaller = Options { without: best.without.with(kind), ..best };
            if let Err(found) = run(seed, &smaller) {
                (best, failure) = (smaller, found);
            }
        }
        if before == (best.events, best.without, best.clients_max) {
            let logged = run(seed, &Options { keeps_log: true, ..best }).err();
            return Some((best, logged.unwrap_or(failure)));
        }
    }
}

/// A way to a smaller run.
type ShrinkStep = fn(&Options, &Failure) -> Option<Options>;

/// Fewer events and fewer clients, in large and in small steps.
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
