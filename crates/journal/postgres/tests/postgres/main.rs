//! Tests the journal against real PostgreSQL servers.

mod faults;
mod logins;
mod suite;
mod tables;

use journal::{Batch, Error, Fault, Fence, Head, Journal};
use journal_postgres::{Database, PostgresJournal};
use units::{ClusterId, Index, NodeId, Term};

const FENCE: Fence = Fence { cluster: ClusterId(1), term: Term(1), leader: NodeId(1) };

fn open(url: &str, cluster: &str) -> PostgresJournal {
    Database::new(url, cluster, None).expect("the settings are valid").open()
}

/// Creates a cluster, and acquires the term of [`FENCE`]. The journal then ends at index 1.
fn create_with_leader(url: &str, cluster: &str) -> PostgresJournal {
    let mut journal = open(url, cluster);
    let created = journal.create(FENCE.cluster, None).expect("the name is new");
    journal.acquire(&created, FENCE.term, FENCE.leader).expect("the head is unchanged");
    journal
}

/// Appends one empty entry.
fn append(journal: &mut PostgresJournal, after: u64) -> Result<Head, Error> {
    journal.append(FENCE, &Batch::opening(FENCE.term, Index(after)))
}

#[track_caller]
fn expect_unknown_outcome(written: Result<Head, Error>) -> Fault {
    match written {
        Err(Error::Unknown(fault)) => fault,
        other => panic!("the outcome is known: {other:?}"),
    }
}
