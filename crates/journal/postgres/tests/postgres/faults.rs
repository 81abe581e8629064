//! Tests the journal on PostgreSQL servers that are read-only, unresponsive, missing their standby,
//! or corrupt.

use std::net::TcpListener;
use std::thread;

use harness::postgres::{Postgres, Replication, USER, url_for};
use harness::{WAIT_MAX, eventually, free_address};
use journal::{CheckpointId, Error, FaultKind, Journal};
use journal_postgres::Database;
use units::{Index, Term};

use crate::{FENCE, append, create_with_leader, expect_unknown_outcome, open};

#[test]
fn a_read_only_database_is_reported_until_it_accepts_writes() {
    let server = Postgres::start();
    let url = url_for(&[&free_address(), server.address()]);
    let mut journal = create_with_leader(&url, "a");
    let mut reader = open(&url, "a");
    reader.head().unwrap();
    server.set("default_transaction_read_only", "on");
    // An open session picks up the new setting asynchronously, through a signal.
    let fault = eventually(WAIT_MAX, "a fault", || reader.head().err().ok_or("none"));
    assert_eq!(fault.kind, FaultKind::ReadOnly, "{fault}");
    journal.rest();
    assert_eq!(expect_unknown_outcome(append(&mut journal, 1)).kind, FaultKind::ReadOnly);
    server.set("default_transaction_read_only", "off");
    append(&mut journal, 1).unwrap();
}

#[test]
fn a_standby_is_never_read() {
    let mut primary = Postgres::start();
    let standby = primary.standby(Replication::Asynchronous);
    create_with_leader(&primary.url(), "a");
    primary.wait_for_replay(&standby);
    assert_eq!(open(&standby.url(), "a").head().unwrap_err().kind, FaultKind::ReadOnly);
    primary.kill();
    let both = url_for(&[primary.address(), standby.address()]);
    let fault = open(&both, "a").head().unwrap_err();
    assert_eq!(fault.kind, FaultKind::Unreachable);
    assert!(fault.detail.contains(primary.address()) && fault.detail.contains("standby"));
}

#[test]
fn a_silent_host_is_skipped() {
    let server = Postgres::start();
    let silent = TcpListener::bind(free_address()).unwrap();
    let silent_address = silent.local_addr().unwrap().to_string();
    assert_eq!(open(&url_for(&[&silent_address, server.address()]), "a").head(), Ok(None));
}

#[test]
fn the_call_after_a_timeout_gets_its_own_response() {
    let server = Postgres::start();
    let mut journal = create_with_leader(&server.url(), "a");
    server.freeze();
    let fault = expect_unknown_outcome(append(&mut journal, 1));
    server.thaw();
    assert_eq!(fault.kind, FaultKind::Unreachable);
    assert_eq!(append(&mut journal, 7), Err(Error::Fenced));
}

#[test]
fn a_cancelled_standby_wait_is_an_unknown_outcome_despite_role_settings() {
    let primary = Postgres::start();
    primary.sql(&format!(
        "alter role {USER} set synchronous_commit = off;
         alter role {USER} set client_min_messages = error"
    ));
    let mut standby = primary.standby(Replication::Synchronous);
    let mut journal = create_with_leader(&primary.url(), "a");
    standby.kill();
    let fault = thread::scope(|scope| {
        let writing = scope.spawn(|| append(&mut journal, 1));
        let cancel =
            "select pg_cancel_backend(pid) from pg_stat_activity where wait_event = 'SyncRep'";
        primary.wait_for(cancel, "t");
        expect_unknown_outcome(writing.join().unwrap())
    });
    assert!(fault.detail.contains("canceling wait for synchronous replication"), "{fault}");
    assert_eq!(journal.head().unwrap().unwrap().last, Index(2));
}

#[test]
fn a_warning_before_the_commit_does_not_fail_a_write() {
    let server = Postgres::start();
    let mut journal = create_with_leader(&server.url(), "a");
    server.sql(
        "create function warn() returns trigger language plpgsql
             as $$ begin raise warning 'the database must be vacuumed'; return null; end $$;
         create trigger warn before update on etcdd_heads execute function warn()",
    );
    assert_eq!(append(&mut journal, 1).unwrap().last, Index(2));
}

#[test]
fn new_connections_avoid_a_host_that_lacks_the_newer_data() {
    let current = Postgres::start();
    let deposed = Postgres::start();
    create_with_leader(&current.url(), "a").put_piece(CheckpointId(1), 0, b"piece").unwrap();
    let url = url_for(&[current.address(), deposed.address()]);
    let database = Database::new(&url, "a", None).unwrap();
    let mut leader = database.open();
    append(&mut leader, 1).unwrap();
    current.sql("drop function etcdd_put_piece");
    let fail = || database.open().put_piece(CheckpointId(2), 0, b"piece").unwrap_err();
    let is_found = || database.open().piece(CheckpointId(1), 0).unwrap().is_some();
    fail();
    assert_eq!([is_found(), is_found()], [false, true]);
    fail();
    append(&mut leader, 2).unwrap();
    assert!(is_found());
}

#[test]
fn a_blocked_migration_leaves_no_session_waiting_for_the_lock() {
    let primary = Postgres::start();
    primary.standby(Replication::Synchronous).kill();
    let mut journal = open(&primary.url(), "a");
    for _ in 0..2 {
        assert_eq!(
            expect_unknown_outcome(journal.create(FENCE.cluster, None)).kind,
            FaultKind::Unreachable
        );
    }
    primary.wait_for("select count(*) from pg_locks where not granted", "0");
}

#[test]
fn corrupt_or_missing_rows_are_reported_as_damage() {
    let server = Postgres::start();
    let mut journal = create_with_leader(&server.url(), "a");
    for after in 1..6 {
        append(&mut journal, after).unwrap();
    }
    journal.put_piece(CheckpointId(1), 0, b"piece").unwrap();
    server.sql(
        "update etcdd_pieces set data = 'other';
         update etcdd_batches set data = set_byte(data, 0, 1) where last_index = 2;
         delete from etcdd_batches where last_index in (4, 6)",
    );
    let faults = (1..=6).map(|first| journal.read(Index(first), Term(0), 1).err());
    let kinds: Vec<_> = faults.map(|fault| fault.map(|fault| fault.kind)).collect();
    assert_eq!(kinds, [None, Some(FaultKind::Damaged)].repeat(3));
    assert_eq!(journal.piece(CheckpointId(1), 0).unwrap_err().kind, FaultKind::Damaged);
}
