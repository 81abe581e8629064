//! The tests that every journal must pass. An implementation's crate implements [`World`], and
//! calls [`run`] in a test. All tests share one database, because starting one can be slow.
//!
//! The tests simulate a retry after a lost response by making the same call twice, because that is
//! what the database sees.

mod checkpoints;
mod entries;
mod failovers;
mod terms;

use alloc::boxed::Box;
use alloc::vec;
use alloc::vec::Vec;

use bytes::Bytes;
use units::{ClusterId, Entry, EntryKind, Index, NodeId, Position, Term};

use crate::{Batch, Checkpoint, CheckpointId, Error, Fence, Head, Journal, Page};

/// The database under test, which initially has no clusters.
pub trait World {
    /// Opens a new connection to a cluster's journal.
    fn connect(&mut self, cluster: &str) -> Box<dyn Journal>;

    /// Keeps writes from becoming durable until [`World::fail_over`], if the database supports
    /// that.
    fn withhold_durability(&mut self);

    /// Crashes the primary, and waits until a new connection can write. This is called once.
    fn fail_over(&mut self);
}

/// Runs all tests.
///
/// # Panics
///
/// Panics if the journal violates a guarantee of the trait.
pub fn run(world: &mut dyn World) {
    terms::a_cluster_is_created_once(world);
    terms::acquiring_a_term_requires_an_unchanged_head(world);
    terms::exactly_one_of_several_racing_members_wins(world);
    terms::a_write_is_fenced_if_cluster_term_or_leader_differs(world);
    entries::an_append_takes_effect_once(world);
    entries::an_empty_batch_advances_the_heartbeat_and_commit_index(world);
    entries::reads_stay_within_their_bounds(world);
    entries::a_read_is_consistent_during_concurrent_writes(world);
    entries::clusters_do_not_affect_each_other(world);
    checkpoints::a_cluster_is_created_only_from_a_complete_checkpoint(world);
    checkpoints::an_incomplete_or_out_of_range_checkpoint_is_fenced(world);
    checkpoints::a_trim_keeps_the_newest_checkpoint_and_later_entries(world);
    checkpoints::a_late_trim_does_not_damage_a_checkpoint(world);
    failovers::acknowledged_writes_survive_a_failover(world);
}

// These IDs do not fit into an `i64`, which tests databases that have only signed integers.
const CLUSTER: ClusterId = ClusterId(u64::MAX - 1);
const LEADER: NodeId = NodeId(u64::MAX);
const OTHER_MEMBER: NodeId = NodeId(1 << 63);
const FENCE: Fence = Fence { cluster: CLUSTER, term: Term(1), leader: LEADER };

const FENCED: Result<Head, Error> = Err(Error::Fenced);

/// Creates a cluster, and acquires the term of [`FENCE`]. The journal then ends at index 1.
fn create_with_leader(world: &mut dyn World, name: &str) -> Box<dyn Journal> {
    let mut journal = world.connect(name);
    let created = journal.create(CLUSTER, None).expect("no cluster with this name may exist yet");
    journal.acquire(&created, FENCE.term, LEADER).expect("the head is unchanged");
    journal
}

/// Returns the entries `first..=last` in the term of [`FENCE`], each with 100 bytes of data.
fn test_entries(first: u64, last: u64) -> Vec<Entry> {
    let kinds = [EntryKind::Normal, EntryKind::ConfChange, EntryKind::ConfChangeV2];
    let entry = |index: u64| {
        let byte = index.to_le_bytes()[0];
        let kind = kinds[usize::from(byte) % kinds.len()];
        Entry { kind, term: FENCE.term, index: Index(index), data: vec![byte; 100].into() }
    };
    (first..=last).map(entry).collect()
}

/// Returns a batch of [`test_entries`] that reports all earlier entries as committed.
fn batch(first: u64, last: u64) -> Batch {
    Batch { after: Index(first - 1), commit: Index(first - 1), entries: test_entries(first, last) }
}

#[track_caller]
fn append(journal: &mut dyn Journal, first: u64, last: u64) -> Head {
    journal
        .append(FENCE, &batch(first, last))
        .expect("the fence must be current, and the batch must follow the last entry")
}

#[track_caller]
fn head(journal: &mut dyn Journal) -> Head {
    journal.head().expect("the database call must succeed").expect("the cluster exists")
}

#[track_caller]
fn read(journal: &mut dyn Journal, first: u64, bytes_max: usize) -> Page {
    let page = journal.read(Index(first), Term(0), bytes_max);
    page.expect("the database call must succeed").expect("the cluster exists")
}

/// Returns a checkpoint with two chunks, in the term of [`FENCE`].
fn checkpoint(id: u64, index: u64) -> Checkpoint {
    let position = Position { term: FENCE.term, index: Index(index) };
    Checkpoint { id: CheckpointId(u64::MAX - id), position, pieces: 2, bytes: 2 }
}

#[track_caller]
fn put_pieces(journal: &mut dyn Journal, checkpoint: Checkpoint) {
    for number in 0..checkpoint.pieces {
        journal.put_piece(checkpoint.id, number, b"p").expect("the database call must succeed");
    }
}

/// Returns whether all chunks that [`put_pieces`] stores can be read back.
fn has_pieces(journal: &mut dyn Journal, checkpoint: Checkpoint) -> bool {
    (0..checkpoint.pieces).all(|number| {
        let piece = journal.piece(checkpoint.id, number).expect("the database call must succeed");
        piece == Some(Bytes::from_static(b"p"))
    })
}
