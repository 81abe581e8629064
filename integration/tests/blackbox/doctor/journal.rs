//! Tests the `etcdctl doctor` findings about the journal (the log in PostgreSQL), and the commands
//! that they suggest.

use std::thread;

use harness::{output, tools_dir};
use integration::postgres::Postgres;
use integration::{Cluster, WAIT_MAX, eventually};

use super::{Report, run_in_shell, shell};
use crate::migration::put;

/// Returns the command that a finding suggests, with the database URL filled in and PostgreSQL's
/// binaries in `PATH`.
fn command(report: &Report, finding: &str, database: &Postgres) -> String {
    let line = report.command(finding, "JOURNAL_URL", &[("JOURNAL_URL", &database.url())]);
    format!("PATH={}/postgresql/bin:$PATH {line}", tools_dir().display())
}

#[test]
fn a_stopped_or_read_only_database_is_reported() {
    let mut database = Postgres::start();
    let mut cluster = Cluster::start_journaled(&database.url(), 2, &[]);
    let etcdctl = cluster.own_etcdctl().to(&cluster.endpoints()[..1]);
    put(&cluster.members[0], "kept");
    cluster.members[1].kill();
    let found = |text: &str| {
        eventually(WAIT_MAX, text, || {
            let report = Report::wait_for(&etcdctl, &["--command-timeout=1s"], &["journal-fault"]);
            let summary = report.finding("journal-fault")["summary"].to_string();
            if summary.contains(text) { Ok(report) } else { Err(summary) }
        })
    };

    database.kill();
    let probe = command(&found("cannot be reached"), "journal-fault", &database);
    let result = output(&mut shell(&probe), "", WAIT_MAX);
    assert!(String::from_utf8_lossy(&result.stdout).contains("no response"), "{result:?}");
    database.restart();
    run_in_shell(&probe);

    database.set("default_transaction_read_only", "on");
    assert!(
        run_in_shell(&command(&found("read-only"), "journal-fault", &database)).contains(" on")
    );
    database.set("default_transaction_read_only", "off");
    Report::wait_for(&etcdctl, &[], &["!journal-fault", "!no-leader", "!member-down"]);
    assert!(etcdctl.run(&["get", "kept"]).starts_with("kept"));
}

#[test]
fn a_long_transaction_is_reported_and_its_session_is_listed() {
    const LONG_TRANSACTION: &str = "begin isolation level repeatable read; select pg_sleep(600)";
    const SHORT_TRANSACTIONS: &str = "do $$ begin for number in 1..5000 loop \
        perform txid_current(); commit; end loop; end $$";
    let database = Postgres::start();
    let cluster = Cluster::start_journaled(&database.url(), 1, &[]);
    let etcdctl = cluster.own_etcdctl();
    let holder = "from pg_stat_activity where wait_event = 'PgSleep'";
    thread::scope(|scope| {
        scope.spawn(|| database.try_sql(LONG_TRANSACTION));
        database.wait_for(&format!("select count(*) {holder}"), "1");
        database.sql(SHORT_TRANSACTIONS);
        let report = Report::wait_for(&etcdctl, &[], &["journal-slow"]);
        let sessions = run_in_shell(&command(&report, "journal-slow", &database));
        database.sql(&format!("select pg_terminate_backend(pid) {holder}"));
        let mut ages =
            sessions.lines().filter_map(|row| row.rsplit('|').next()?.trim().parse().ok());
        assert!(ages.any(|age: u32| age >= 5_000), "{sessions}");
    });
    Report::wait_for(&etcdctl, &[], &["!journal-slow"]);
}
