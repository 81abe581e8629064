//! The simulator's command line: runs one seed, or many seeds on all cores.

mod ledger;
mod planted;
mod shrink;
mod soak;

use std::env;
use std::process::ExitCode;
use std::time::Duration;

use sim::{ConsensusKind, FaultKind, Options, Oracles, run};
use soak::{Soak, SoakLimit};

const USAGE: &str = "usage:
  sim --seed N [--shrink] [--events N] [--without Kind,…] [--clients N]
      runs one seed, and prints the log of the run if it fails; --shrink first shortens the run as
      far as possible
  sim [--first N] [--runs N | --hours H] [--events N] [--ledger]
      runs many seeds, from N or a random one on; --hours and --ledger add a line to the ledger
  sim planted [Bug…]
      tests that the checks find each planted bug (needs the feature planted)

options for one and for many seeds:
  --autopilot       members have the autopilot; not with a journal
  --consensus NAME  consensus of the members: raft (default), raftrs, either or journal
  --order-alone     check what clients see only by the search for an order
  --plant Bug       plant this bug (needs the feature planted)";

/// The default number of events with fault injection, after which all faults are repaired.
const EVENTS: u64 = 2_000;

/// The parsed arguments.
struct Arguments {
    seed: Option<u64>,
    shrink: bool,
    first: Option<u64>,
    until: SoakLimit,
    ledger: bool,
    options: Options,
}

fn main() -> ExitCode {
    // Silence panics. A failed assertion in a member is reported as a violation, with its seed.
    std::panic::set_hook(Box::new(|_| {}));
    let arguments: Vec<String> = env::args().skip(1).collect();
    if arguments.first().is_some_and(|first| first == "planted") {
        return planted::run(&arguments[1..]);
    }
    let Some(parsed) = parse(&arguments) else {
        eprintln!("{USAGE}");
        return ExitCode::from(2);
    };
    match parsed.seed {
        Some(seed) if parsed.shrink => shrink::shrink_and_print(seed, parsed.options),
        Some(seed) => replay(seed, parsed.options),
        None => {
            let Arguments { until, ledger, options, .. } = parsed;
            let first = parsed.first.unwrap_or_else(soak::random_seed);
            Soak { first, until, ledger, options }.run()
        }
    }
}

fn parse(arguments: &[String]) -> Option<Arguments> {
    let mut parsed = Arguments {
        seed: None,
        shrink: false,
        first: None,
        until: SoakLimit::Runs(10_000),
        ledger: false,
        options: Options::new(EVENTS),
    };
    let mut arguments = arguments.iter();
    while let Some(flag) = arguments.next() {
        match flag.as_str() {
            "--autopilot" => parsed.options.autopilot = true,
            "--shrink" => parsed.shrink = true,
            "--ledger" => parsed.ledger = true,
            "--seed" => parsed.seed = Some(arguments.next()?.parse().ok()?),
            "--first" => parsed.first = Some(arguments.next()?.parse().ok()?),
            "--runs" => parsed.until = SoakLimit::Runs(arguments.next()?.parse().ok()?),
            "--hours" => {
                let hours: f64 = arguments.next()?.parse().ok()?;
                parsed.until = SoakLimit::Time(Duration::try_from_secs_f64(hours * 3600.0).ok()?);
                parsed.ledger = true;
            }
            "--events" => parsed.options.events = arguments.next()?.parse().ok()?,
            "--clients" => parsed.options.clients_max = arguments.next()?.parse().ok()?,
            "--consensus" => {
                let name = arguments.next()?;
                parsed.options.consensus =
                    ConsensusKind::ALL.into_iter().find(|consensus| consensus.name() == name)?;
            }
            "--order-alone" => parsed.options.oracles = Oracles::LinearizabilityOnly,
            "--plant" => planted::plant(arguments.next()?)?,
            "--without" => {
                for name in arguments.next()?.split(',') {
                    let kind = FaultKind::ALL.iter().find(|kind| kind.to_string() == name)?;
                    parsed.options.without = parsed.options.without.with(*kind);
                }
            }
            _ => return None,
        }
    }
    (!parsed.options.autopilot || parsed.options.consensus != ConsensusKind::Journal)
        .then_some(parsed)
}

/// Runs one seed. If it fails, prints the log of the run.
fn replay(seed: u64, options: Options) -> ExitCode {
    match run(seed, &Options { keeps_log: true, ..options }) {
        Ok(report) => {
            println!("seed {seed} passed: {report:?}");
            ExitCode::SUCCESS
        }
        Err(failure) => {
            for line in &failure.log {
                println!("{line}");
            }
            println!("seed {seed}, after {} events: {}", failure.events, failure.violation);
            ExitCode::FAILURE
        }
    }
}
