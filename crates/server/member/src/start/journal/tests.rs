use ::journal::{
    Batch, Checkpoint, CheckpointId, Error, Fault, FaultKind, Fence, Head, Journal, Memory, Page,
};
use bytes::Bytes;
use units::{ClusterId, Index, NodeId, Term};

use super::{IfMissing, find};

/// A journal whose first calls of `head` give these results, from the last to the first.
#[derive(Default)]
struct Scripted {
    heads: Vec<Result<Option<Head>, Fault>>,
    stored: Memory,
}

impl Journal for Scripted {
    fn head(&mut self) -> Result<Option<Head>, Fault> {
        self.heads.pop().unwrap_or_else(|| self.stored.head())
    }

    fn create(&mut self, cluster: ClusterId, from: Option<Checkpoint>) -> Result<Head, Error> {
        self.stored.create(cluster, from)
    }

    fn acquire(&mut self, _: &Head, _: Term, _: NodeId) -> Result<Head, Error> {
        panic!("a start acquires no term")
    }

    fn append(&mut self, _: Fence, _: &Batch) -> Result<Head, Error> {
        panic!("a start appends nothing")
    }

    fn read(&mut self, _: Index, _: Term, _: usize) -> Result<Option<Page>, Fault> {
        panic!("a start reads no entries")
    }

    fn put_piece(&mut self, _: CheckpointId, _: u32, _: &[u8]) -> Result<(), Fault> {
        panic!("a start stores no checkpoint")
    }

    fn put_checkpoint(&mut self, _: Fence, _: Checkpoint) -> Result<Head, Error> {
        panic!("a start stores no checkpoint")
    }

    fn piece(&mut self, _: CheckpointId, _: u32) -> Result<Option<Bytes>, Fault> {
        panic!("a start reads no checkpoint")
    }

    fn trim(&mut self, _: Fence) -> Result<Head, Error> {
        panic!("a start trims nothing")
    }
}

fn failing(kinds: &[FaultKind]) -> Scripted {
    let heads = kinds.iter().map(|kind| Err(Fault::new(*kind, "a fault"))).collect();
    Scripted { heads, ..Scripted::default() }
}

#[test]
fn a_missing_cluster_is_created_only_if_that_is_allowed() {
    let mut journal = Scripted::default();
    assert_eq!(find(&mut journal, IfMissing::Report, || false), Ok(None));
    let created = find(&mut journal, IfMissing::Create, || false).unwrap();
    assert!(created.is_some());
    assert_eq!(find(&mut journal, IfMissing::Report, || false), Ok(created));
    // A member that has looked before the creation joins the same cluster.
    journal.heads.push(Ok(None));
    assert_eq!(find(&mut journal, IfMissing::Create, || false), Ok(created));
}

#[test]
fn a_start_waits_only_for_faults_that_can_end() {
    let passing = [FaultKind::Full, FaultKind::ReadOnly, FaultKind::Unreachable];
    assert!(find(&mut failing(&passing), IfMissing::Create, || true).unwrap().is_some());
    assert!(find(&mut failing(&passing), IfMissing::Create, || false).is_err());
    for kind in [FaultKind::Damaged, FaultKind::Refused] {
        let found = find(&mut failing(&[kind]), IfMissing::Create, || true);
        assert_eq!(found.map_err(|fault| fault.kind), Err(kind));
    }
}
