//! The `journal` benchmark: compares etcdd on PostgreSQL (`--consensus=journal`) with kine, and
//! measures the load that etcdd puts on the database.
//!
//! One PostgreSQL primary with a synchronous standby serves the whole run. All of kine's
//! measurements run first. Each store gets an empty database, so neither server pays for vacuuming
//! the other's tables.
//!
//! `--rows` selects among these measurements:
//!
//! - `pages`: 4 clients read random pages of 500 out of 100,000 keys, at a fixed revision. Each
//!   response includes the count of remaining keys, for which kine needs a second query.
//! - `gets`: 1,000 clients on 20 connections send linearizable gets for the same keys.
//! - `put`: one client puts new keys, which is kine's cheapest put, and then sends updates. `psql`
//!   then commits single rows, to show how much of the latency is due to the database.
//! - `updates`: 1,000 clients send Kubernetes' update transaction, each for its own keys.
//! - `events`: one of two servers gets 200 puts per second, and the other has a watcher. Latency is
//!   measured from a put's scheduled start. kine polls once per second, and in a second run every
//!   10 ms.
//! - `members`: 200 updates and 200 gets per second are spread over 1, 3, 5 and 9 members.
//! - `idle`: 100 single-member clusters run without clients.
//! - `long`: three members get 500 updates per second on 100,000 keys, and 30 compactions. The
//!   database size includes indexes and dead rows, with the default autovacuum settings.
//!
//! kine's keys are inserted by a single SQL statement, and the reads run before any update. kine is
//! limited to 20 connections (`--kine-connections`), because 1,000 clients would exceed
//! `max_connections`.

mod costs;
mod database;
mod events;
mod long_run;
mod objects;
mod rows;
mod servers;
mod speed;

use std::path::PathBuf;
use std::time::Duration;

use clap::{ArgAction::Set, Args};

use crate::contender::TestedServer;
use crate::options::{Choice, minutes, seconds, within};
use crate::report::Report;
use crate::runner::{Runner, catch_panic};
use crate::targets::loads::KEYS;
use crate::wire::BenchError;
use database::Database;
use rows::JournalRow;
use servers::{ServerBinary, ServerProcesses};

/// The maximum size of one kine's connection pool. Two such pools fit within `max_connections`.
const KINE_CONNECTIONS_MAX: u64 = 100;

/// Compares etcdd with kine on PostgreSQL, and measures what etcdd costs the database.
///
/// Needs integration/setup kine, and 10 GiB in TMPDIR. Takes about five minutes, plus the row long.
/// Fails if a measurement or a request to etcdd fails, not if a target is missed.
#[derive(Args, Debug)]
pub struct JournalBench {
    #[command(flatten)]
    tested: TestedServer,
    /// The program kine; default: the one that integration/setup installs.
    #[arg(long)]
    kine: Option<PathBuf>,
    /// The size of kine's pool, at most 100.
    #[arg(long, default_value_t = 20, value_parser = within(1..=KINE_CONNECTIONS_MAX))]
    kine_connections: usize,
    /// The measurements; default: all.
    #[arg(long, value_delimiter = ',', action = Set)]
    rows: Vec<JournalRow>,
    /// The duration of each load.
    #[arg(long, default_value = "8", value_parser = seconds)]
    seconds: Duration,
    /// The duration of the row long.
    #[arg(long, default_value = "30", value_parser = minutes)]
    minutes: Duration,
}

impl JournalBench {
    /// Runs the benchmark, and prints its report. Returns whether nothing has failed.
    pub fn run(&self) -> Result<bool, BenchError> {
        let tested = self.tested.contender()?;
        let rows = JournalRow::selected(&self.rows);
        let mut contenders = vec![(tested.name, ServerBinary::Etcdd(tested.server.path))];
        if rows.iter().any(|row| row.includes_kine()) {
            contenders.insert(0, ServerBinary::kine(self.kine.as_deref(), self.kine_connections)?);
        }
        let (names, binaries): (_, Vec<_>) = contenders.into_iter().unzip();
        let database = catch_panic(|| Ok(Database::start()))?;
        let settings = format!(
            "PostgreSQL {} with a synchronous standby on the same cores; {:?} a load; kine has a \
             pool of {}; generator: tonic",
            catch_panic(|| Ok(database.version()))?,
            self.seconds,
            self.kine_connections,
        );
        let mut runner = Runner::new(Report::new(names, &settings));
        runner.run_rounds("journal", &binaries, 1, |runner, binary| {
            let mut rows = rows.clone();
            rows.retain(|row| runner.is_tested() || row.includes_kine());
            self.measure(binary, &database, &rows, runner);
            Ok(())
        });
        Ok(runner.finish())
    }

    fn measure(
        &self,
        binary: &ServerBinary,
        database: &Database,
        rows: &[JournalRow],
        runner: &mut Runner,
    ) {
        let mut filled = None;
        for &row in rows {
            if !row.shares_store() {
                filled = None;
            }
            let mut measure = || match row {
                JournalRow::Events => events::measure(binary, database, self.seconds),
                JournalRow::Members => costs::members(binary, database, self.seconds),
                JournalRow::Idle => costs::idle(binary, database, self.seconds),
                JournalRow::Long => long_run::measure(binary, database, self.minutes),
                JournalRow::Pages | JournalRow::Gets | JournalRow::Put | JournalRow::Updates => {
                    // After a failure, the next measurement starts with a new store.
                    let fill = || ServerProcesses::start_filled(binary, database, KEYS);
                    let (servers, objects) = filled.take().map_or_else(fill, Ok)?;
                    let result = speed::measure(row, &servers, &objects, self.seconds)?;
                    filled = Some((servers, objects));
                    Ok(result)
                }
            };
            runner
                .run_step(&row.name(), |runner| measure().map(|result| result.report(row, runner)));
        }
    }
}
