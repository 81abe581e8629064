//! Runs the journal test suite against the in-memory journal, and tests each injected fault
//! ([`Mishap`]).

use std::collections::BTreeMap;

use journal::suite::{self, World};
use journal::{Batch, Error, FaultKind, Faulty, Fence, Head, Journal, Mishap, Shared};
use units::{ClusterId, Index, NodeId, Term};

const FENCE: Fence = Fence { cluster: ClusterId(1), term: Term(1), leader: NodeId(1) };

#[derive(Default)]
struct Clusters(BTreeMap<String, Shared>);

impl World for Clusters {
    fn connect(&mut self, cluster: &str) -> Box<dyn Journal> {
        Box::new(self.0.entry(cluster.to_owned()).or_default().clone())
    }

    fn withhold_durability(&mut self) {
        for journal in self.0.values() {
            journal.set_mishap(Mishap::NotDurable);
        }
    }

    fn fail_over(&mut self) {
        for journal in self.0.values() {
            journal.with(Faulty::fail_over);
            journal.set_mishap(Mishap::None);
        }
    }
}

/// Creates a journal, and acquires the term of [`FENCE`]. The journal then ends at index 1.
fn create_with_leader() -> Shared {
    let mut journal = Shared::default();
    let created = journal.create(FENCE.cluster, None).expect("the journal is empty");
    journal.acquire(&created, FENCE.term, FENCE.leader).expect("the head is unchanged");
    journal
}

fn append(journal: &mut Shared, mishap: Mishap, after: u64) -> Result<Head, Error> {
    journal.inject(mishap);
    journal.append(FENCE, &Batch::opening(FENCE.term, Index(after)))
}

/// Returns the last visible index and the last durable index.
fn last_indexes(journal: &Shared) -> [u64; 2] {
    let heads =
        journal.with(|model| [model.visible().current_head(), model.durable().current_head()]);
    heads.map(|head| head.expect("the cluster exists").last.0)
}

#[test]
fn the_in_memory_journal_passes_the_suite() {
    suite::run(&mut Clusters::default());
}

#[test]
fn each_injected_fault_has_the_documented_result_and_effect() {
    let lost = Some(FaultKind::Unreachable);
    let cases = [
        (Mishap::None, None, [2, 2]),
        (Mishap::RequestLost, lost, [1, 1]),
        (Mishap::AnswerLost, lost, [2, 2]),
        (Mishap::HeldBack, lost, [1, 1]),
        (Mishap::Twice, None, [2, 2]),
        (Mishap::NotDurable, lost, [2, 1]),
        (Mishap::Full, Some(FaultKind::Full), [1, 1]),
        (Mishap::ReadOnly, Some(FaultKind::ReadOnly), [1, 1]),
        (Mishap::Unreachable, lost, [1, 1]),
    ];
    for (mishap, kind, expected) in cases {
        let mut journal = create_with_leader();
        let found = append(&mut journal, mishap, 1).err().map(|error| match error {
            Error::Unknown(fault) => fault.kind,
            Error::Fenced => panic!("{mishap:?} is fenced"),
        });
        assert_eq!((found, last_indexes(&journal)), (kind, expected), "{mishap:?}");
    }
}

#[test]
fn a_delayed_write_becomes_durable_with_the_next_successful_write() {
    let mut journal = create_with_leader();
    append(&mut journal, Mishap::HeldBack, 1).unwrap_err();
    append(&mut journal, Mishap::HeldBack, 1).unwrap_err();
    assert_eq!(journal.with(|model| [model.release(1), model.release(0)]), [true, false]);
    assert_eq!(append(&mut journal, Mishap::None, 1), Err(Error::Fenced));
    assert_eq!(last_indexes(&journal), [2, 1]);
    append(&mut journal, Mishap::None, 2).unwrap();
    assert_eq!(last_indexes(&journal), [3, 3]);
}

#[test]
fn the_old_primary_still_returns_writes_that_a_failover_rolled_back() {
    let mut journal = create_with_leader();
    append(&mut journal, Mishap::NotDurable, 1).unwrap_err();
    journal.with(Faulty::fail_over);
    assert!(matches!(append(&mut journal, Mishap::Deposed, 2), Err(Error::Unknown(_))));
    assert_eq!(last_indexes(&journal), [1, 1]);
    journal.set_mishap(Mishap::Deposed);
    assert_eq!(journal.head().unwrap().unwrap().last, Index(3));
}

#[test]
fn a_restore_loses_acknowledged_writes() {
    let mut journal = create_with_leader();
    let saved = journal.save();
    append(&mut journal, Mishap::None, 1).unwrap();
    journal.restore(saved);
    assert_eq!(last_indexes(&journal), [1, 1]);
}
