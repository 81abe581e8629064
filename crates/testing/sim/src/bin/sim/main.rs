//! Runs the simulator: one seed, or many on all cores.

mod ledger;
mod planted;
mod shrink;
mod soak;

use std::env;
use std::process::ExitCode;
use std::time::Duration;

use sim::{ConsensusPart, FaultKind, Options, Oracles, run};
use soak::{Soak, Until};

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

/// The number of events before a world is healed.
const EVENTS: u64 = 2_000;

/// The parsed arguments.
struct Arguments {
    seed: Option<u64>,
    shrink: bool,
    first: Option<u64>,
    until: Until,
    ledger: bool,
    options: Options,
}

fn main() -> ExitCode {
    // Assertions of members are reported as violations, with their seed.
    std::panic::set_hook(Box::new(|_| {}));
    let arguments: Vec<String> = env::args().skip(1).collect();
    if arguments.first().is_some_and(|first| first == "planted") {
        return planted::run(&arguments[1..]);
    }
    let Some(asked) = parse(&arguments) else {
        eprintln!("{USAGE}");
        return ExitCode::from(2);
    };
    match asked.seed {
        Some(seed) if asked.shrink => shrink::run_and_tell(seed, asked.options),
        Some(seed) => replay(seed, asked.options),
        None => {
            let Arguments { until, ledger, options, .. } = asked;
            let first = asked.first.unwrap_or_else(soak::random_seed);
            Soak { first, until, ledger, options }.run()
        }
    }
}

fn parse(arguments: &[String]) -> Option<Arguments> {
    let mut asked = Arguments {
        seed: None,
        shrink: false,
        first: None,
        until: Until::Runs(10_000),
        ledger: false,
        options: Options::of(EVENTS),
    };
    let mut arguments = arguments.iter();
    while let Some(flag) = arguments.next() {
        match flag.as_str() {
            "--autopilot" => asked.options.autopilot = true,
            "--shrink" => asked.shrink = true,
            "--ledger" => asked.ledger = true,
            "--seed" => asked.seed = Some(arguments.next()?.parse().ok()?),
            "--first" => asked.first = Some(arguments.next()?.parse().ok()?),
            "--runs" => asked.until = Until::Runs(arguments.next()?.parse().ok()?),
            "--hours" => {
                let hours: f64 = arguments.next()?.parse().ok()?;
                asked.until = Until::Time(Duration::try_from_secs_f64(hours * 3600.0).ok()?);
                asked.ledger = true;
            }
            "--events" => asked.options.events = arguments.next()?.parse().ok()?,
            "--clients" => asked.options.clients_max = arguments.next()?.parse().ok()?,
            "--consensus" => {
                let name = arguments.next()?;
                asked.options.part =
                    ConsensusPart::ALL.into_iter().find(|part| part.name() == name)?;
            }
            "--order-alone" => asked.options.judge = Oracles::OrderAlone,
            "--plant" => planted::plant(arguments.next()?)?,
            "--without" => {
                for name in arguments.next()?.split(',') {
                    let kind = FaultKind::ALL.iter().find(|kind| kind.to_string() == name)?;
                    asked.options.without = asked.options.without.with(*kind);
                }
            }
            _ => return None,
        }
    }
    (!asked.options.autopilot || asked.options.part != ConsensusPart::Journal).then_some(asked)
}

/// Runs one seed. If it fails, prints the log of the run.
fn replay(seed: u64, options: Options) -> ExitCode {
    match run(seed, &Options { story: true, ..options }) {
        Ok(report) => {
            println!("seed {seed} passed: {report:?}");
            ExitCode::SUCCESS
        }
        Err(failure) => {
            for line in &failure.story {
                println!("{line}");
            }
            println!("seed {seed}, after {} events: {}", failure.events, failure.violation);
            ExitCode::FAILURE
        }
    }
}
