//! Tests the journal's PostgreSQL tables: their creation, the required privileges, and their disk
//! usage.

use std::sync::Barrier;
use std::thread;

use harness::postgres::{PASSWORD, Postgres, ServerTls, USER};
use journal::{Batch, Checkpoint, CheckpointId, Error, FaultKind, Journal, PIECE_BYTES_MAX};
use units::{Index, Position, Term};

use crate::{FENCE, append, create_with_leader, expect_unknown_outcome, open};

#[test]
fn members_that_start_concurrently_create_the_tables_once() {
    let server = Postgres::start();
    let url = &server.url();
    let start = &Barrier::new(8);
    thread::scope(|scope| {
        for member in 0..8 {
            scope.spawn(move || {
                start.wait();
                create_with_leader(url, &format!("cluster {member}"));
            });
        }
    });
    assert_eq!(server.sql("select count(*) from etcdd_heads; table etcdd_schema"), "8\n1");
}

#[test]
fn using_existing_tables_needs_no_create_privilege() {
    let server = Postgres::start();
    server.sql(&format!("create role guest login password '{PASSWORD}'"));
    let url = format!("{}?user=guest", server.url());
    assert_eq!(
        expect_unknown_outcome(open(&url, "a").create(FENCE.cluster, None)).kind,
        FaultKind::Refused
    );
    create_with_leader(&server.url(), "other");
    server.sql("grant select, insert, update, delete on all tables in schema public to guest");
    create_with_leader(&url, "a").trim(FENCE).unwrap();
}

#[test]
fn a_newer_schema_or_another_isolation_level_is_rejected() {
    let server = Postgres::start();
    create_with_leader(&server.url(), "a");
    let changes = [
        ("insert into etcdd_schema values (99)".to_owned(), "version 99"),
        (
            format!("alter role {USER} set default_transaction_isolation = serializable"),
            "isolation",
        ),
    ];
    for (change, expected) in changes {
        server.sql(&change);
        let fault = open(&server.url(), "a").head().unwrap_err();
        assert!(fault.kind == FaultKind::Refused && fault.detail.contains(expected), "{fault}");
    }
}

#[test]
fn a_cluster_name_cannot_inject_sql() {
    let server = Postgres::start();
    let long = "n".repeat(255);
    let names =
        ["'; drop table etcdd_heads; --", "\"", "\\", "%", "$$", "a\nb", "名", long.as_str()];
    for name in names {
        append(&mut create_with_leader(&server.url(), name), 1).unwrap();
    }
    assert_eq!(server.sql("select count(*) from etcdd_heads where last_index = 2"), "8");
}

#[test]
fn a_term_that_overflows_bigint_is_rejected() {
    let server = Postgres::start();
    let mut journal = create_with_leader(&server.url(), "a");
    let seen = journal.head().unwrap().unwrap();
    let fault = expect_unknown_outcome(journal.acquire(&seen, Term(1 << 63), FENCE.leader));
    assert_eq!(fault.kind, FaultKind::Refused);
}

#[test]
fn an_operator_deletes_one_cluster() {
    let server = Postgres::start();
    let [mut deleted, mut kept] = ["a", "b"].map(|name| create_with_leader(&server.url(), name));
    deleted.put_piece(CheckpointId(1), 0, b"piece").unwrap();
    assert_eq!(server.sql("select etcdd_delete('a')"), "t");
    assert_eq!(deleted.head(), Ok(None));
    let names = "select name from etcdd_reigns union select name from etcdd_batches \
                 union select name from etcdd_pieces";
    assert_eq!(server.sql(names), "b");
    append(&mut kept, 1).unwrap();
}

#[test]
fn only_one_vacuum_waits_for_a_locked_table() {
    let server = Postgres::start_with(ServerTls::Off, &["max_prepared_transactions=1"]);
    let mut journal = create_with_leader(&server.url(), "a");
    server.sql(
        "begin; lock etcdd_pieces in share update exclusive mode; prepare transaction 'vacuum'",
    );
    for _ in 0..3 {
        journal.trim(FENCE).unwrap();
    }
    assert_eq!(server.sql("select count(*) from pg_locks where not granted"), "1");
}

#[test]
fn trimmed_space_is_reused_without_autovacuum() {
    let server = Postgres::start();
    server.set("autovacuum", "off");
    let mut journal = create_with_leader(&server.url(), "a");
    let data = vec![7_u8; PIECE_BYTES_MAX];
    for round in 1..=8 {
        let mut batch = Batch::opening(FENCE.term, Index(round));
        batch.entries[0].data = data.clone().into();
        journal.append(FENCE, &batch).unwrap();
        let id = CheckpointId(round);
        let position = Position { term: FENCE.term, index: batch.last() };
        journal.put_piece(id, 0, &data).unwrap();
        let checkpoint = Checkpoint { id, position, pieces: 1, bytes: data.len() as u64 };
        journal.put_checkpoint(FENCE, checkpoint).unwrap();
        assert_eq!(journal.trim(FENCE).unwrap().bytes, 0);
    }
    // One batch and two checkpoints exist at a time, and 16 MiB were written.
    let size = "select pg_total_relation_size('etcdd_batches') \
                + pg_total_relation_size('etcdd_pieces')";
    let bytes: usize = server.sql(size).parse().unwrap();
    assert!(bytes < 5 * PIECE_BYTES_MAX, "{bytes} bytes");
}

#[test]
fn appends_do_not_scan_old_row_versions_while_a_snapshot_is_open() {
    const APPENDS: u64 = 4_000;
    let server = Postgres::start_with(ServerTls::Off, &["max_prepared_transactions=1"]);
    let mut journal = create_with_leader(&server.url(), "a");
    let mut other = open(&server.url(), "a");
    for after in 1..=APPENDS {
        if after == 300 {
            // Like an open snapshot, a prepared transaction makes the server retain all later row
            // versions.
            server.sql("begin; select txid_current(); prepare transaction 'dump'");
        }
        if after % 1_000 == 0 {
            other
                .append(
                    FENCE,
                    &Batch { entries: Vec::new(), ..Batch::opening(FENCE.term, Index(after)) },
                )
                .unwrap();
        }
        assert_eq!(append(&mut journal, after).unwrap().last, Index(after + 1));
    }
    assert_eq!(append(&mut journal, 1), Err(Error::Fenced));
    assert_eq!(journal.read(Index(1), Term(0), 1 << 20).unwrap().unwrap().entries.len(), 4_001);
    // A session reports its statistics when it ends.
    drop((journal, other));
    let inserted = "select n_tup_ins from pg_stat_user_tables where relname = 'etcdd_batches'";
    server.wait_for(inserted, "4001");
    let pages = "select heap_blks_hit from pg_statio_user_tables where relname = 'etcdd_heads'";
    let pages: u64 = server.sql(pages).parse().unwrap();
    println!("{pages} pages");
    assert!(pages < 8 * APPENDS, "{pages} pages");
}
