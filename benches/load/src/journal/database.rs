//! Runs PostgreSQL with a synchronous standby for the `journal` benchmark, and reads its
//! statistics.

use harness::postgres::{PASSWORD, Postgres, ServerTls, USER};

use crate::report::median;
use crate::usage::cpu_with_children;
use crate::wire::BenchError;

/// The settings of the primary and the standby. Both use fsync. kine's table fits into the shared
/// buffers, no short workload forces a checkpoint, and there are enough connections for the idle
/// clusters.
const SETTINGS: [&str; 5] = [
    "fsync=on",
    "shared_buffers=512MB",
    "max_wal_size=2GB",
    "max_connections=300",
    // The standby has no replication slot, and must not lose WAL when a database is dropped.
    "wal_keep_size=512MB",
];

/// The database that kine and etcdd use.
const DATABASE_NAME: &str = "bench";

/// The number of commits that [`Database::commit_ms`] times.
const COMMITS: usize = 500;

/// Selects the fields of [`DatabaseStats`], in order.
const STATS_QUERY: &str = "
    select xact_commit + xact_rollback, tables.touched, numbackends - 1, tables.size
    from pg_stat_database, (
        select
            coalesce(sum(
                seq_tup_read + coalesce(idx_tup_fetch, 0) + n_tup_ins + n_tup_upd + n_tup_del
            ), 0) as touched,
            coalesce(sum(pg_total_relation_size(relid)), 0) as size
        from pg_stat_user_tables
    ) as tables
    where datname = current_database()";

/// A PostgreSQL primary and its standby. Methods that run SQL panic if a statement fails.
#[derive(Debug)]
pub(super) struct Database {
    primary: Postgres,
}

/// The primary's statistics for the benchmark database.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) struct DatabaseStats {
    pub(super) transactions: f64,
    /// The number of table rows read, inserted, updated or deleted.
    pub(super) rows: f64,
    /// The number of open connections, excluding the one that runs this query.
    pub(super) connections: f64,
    /// The disk space of all tables and their indexes, including dead rows.
    pub(super) bytes: f64,
}

impl Database {
    pub(super) fn start() -> Self {
        Self { primary: Postgres::start_with(ServerTls::Off, &SETTINGS).with_standby() }
    }

    pub(super) fn version(&self) -> String {
        self.primary.sql("select split_part(current_setting('server_version'), ' ', 1)")
    }

    /// Drops the benchmark database, and creates an empty one.
    pub(super) fn reset(&self) {
        self.primary.sql(&format!(
            "drop database if exists {DATABASE_NAME} with (force); create database {DATABASE_NAME} \
             owner {USER}"
        ));
    }

    pub(super) fn url(&self) -> String {
        format!("postgres://{USER}:{PASSWORD}@{}/{DATABASE_NAME}", self.primary.address())
    }

    /// Runs SQL statements in the benchmark database, and returns the output.
    pub(super) fn sql(&self, text: &str) -> String {
        self.primary.sql(&format!("\\connect {DATABASE_NAME}\n{text}"))
    }

    pub(super) fn stats(&self) -> Result<DatabaseStats, BenchError> {
        DatabaseStats::parse(&self.sql(STATS_QUERY))
    }

    /// Runs a query that returns a single number.
    pub(super) fn query_number(&self, query: &str) -> Result<f64, BenchError> {
        let text = self.sql(query);
        text.parse().map_err(|_| BenchError(format!("`{query}` returned no number: {text:?}")))
    }

    /// Returns the median time that a single client needs to insert one row and commit it.
    pub(super) fn commit_ms(&self) -> Result<f64, BenchError> {
        let inserts = "insert into commits values (1);\n".repeat(COMMITS);
        let output = self.sql(&format!(
            "create table commits (number integer);\n\\timing on\n{inserts}\\timing off\n\
             drop table commits;"
        ));
        median_time(&output)
            .ok_or_else(|| BenchError(format!("psql has printed no times: {output:?}")))
    }

    /// Returns the total CPU time of the primary's processes since it started.
    pub(super) fn cpu_seconds(&self) -> Result<f64, BenchError> {
        Ok(cpu_with_children(self.primary.pids()[0])?)
    }
}

impl DatabaseStats {
    fn parse(row: &str) -> Result<Self, BenchError> {
        let numbers: Result<Vec<f64>, _> = row.split('|').map(str::parse).collect();
        match numbers.as_deref() {
            Ok(&[transactions, rows, connections, bytes]) => {
                Ok(Self { transactions, rows, connections, bytes })
            }
            _ => Err(BenchError(format!("the database's counters are not four numbers: {row:?}"))),
        }
    }
}

/// Returns the median of the timings in `psql`'s output, in milliseconds.
fn median_time(output: &str) -> Option<f64> {
    let time = |line: &str| line.strip_prefix("Time: ")?.split(' ').next()?.parse().ok();
    median(output.lines().map(time).collect::<Option<_>>()?)
}

#[cfg(test)]
mod tests {
    use super::{DatabaseStats, median_time};

    #[test]
    fn every_line_of_psql_output_must_be_a_timing() {
        let output = "Time: 1200.5 ms (00:01.200)\nTime: 0.25 ms\nTime: 0.5 ms";
        assert_eq!(median_time(output), Some(0.5));
        assert_eq!(median_time("Time: 0.25 ms\nINSERT 0 1"), None);
        assert_eq!(median_time(""), None);
    }

    #[test]
    fn stats_must_be_exactly_four_numbers() {
        let expected = DatabaseStats { transactions: 1.0, rows: 2.0, connections: 3.0, bytes: 4.0 };
        assert_eq!(DatabaseStats::parse("1|2|3|4"), Ok(expected));
        for wrong in ["", "1|2|3", "1||3|4", "1|2|3|4|5"] {
            assert!(DatabaseStats::parse(wrong).is_err(), "{wrong}");
        }
    }
}
