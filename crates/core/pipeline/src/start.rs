//! Prepares the Raft log at startup: bootstraps a new cluster, reconciles the log with the storage
//! engine, or resets the log after a repair has replaced the engine's data with a copy from a peer.

use alloc::format;
use alloc::string::String;

use consensus::{Start, StartMismatch};
use node::{Marker, Node};
use raftlog::{Fault, Opened, ReadError, TermRun};
use units::{Entry, HardState, Index, Position, Term};

/// The bytes of entries that are read at a time. This many stay in the CPU cache.
const READ_BYTES_MAX: usize = 256 << 10;

/// Writes the initial entries of a new cluster to the log, and commits them. They have term 1, and
/// are the same on every bootstrap member. The log must be empty, or hold a prefix of them.
///
/// # Errors
///
/// Fails if the log cannot be written.
pub fn bootstrap(opened: &mut Opened, entries: &[Entry]) -> Result<(), Fault> {
    let Some(last) = entries.last() else { return Ok(()) };
    let hard_state = HardState { term: Term(1), vote: None, commit: last.index };
    let already_written = entries.partition_point(|entry| entry.index <= opened.last.index);
    opened.log.append(&entries[already_written..], Some(hard_state))?;
    opened.log.sync()?;
    // The member starts from these fields and does not read the log again, so they must include the
    // new entries.
    opened.hard_state = hard_state;
    opened.last = Position { term: last.term, index: last.index };
    opened.runs = alloc::vec![TermRun { first: entries[0].index, term: Term(1) }];
    Ok(())
}

/// Makes the log consistent with the engine. Returns the state from which consensus starts, or the
/// reason why the two do not match.
///
/// The engine applies only entries that are durable in the log, and the log is trimmed only up to
/// the engine's durable state. So the engine can be ahead of the log in only one case: the member
/// crashed after it installed a snapshot in the engine, but before it installed it in the log. This
/// function then completes the installation. `installing` is the index of that snapshot, which was
/// persisted before the installation began.
///
/// # Errors
///
/// Fails if the log cannot be written.
pub fn reconcile(
    opened: &mut Opened,
    engine: &Marker,
    installing: Option<Index>,
) -> Result<Result<Start, StartMismatch>, Fault> {
    match Start::of(opened, engine) {
        Err(StartMismatch::EngineAhead) if installing == Some(engine.position.index) => {}
        result => return Ok(result),
    }
    opened.log.install(engine)?;
    // The other fields still describe the log before `install`, so update them.
    opened.hard_state = HardState { commit: engine.position.index, ..opened.hard_state };
    opened.runs.clear();
    opened.last = engine.position;
    opened.marker = engine.clone();
    Ok(Start::of(opened, engine))
}

/// Passes a new node the entries up to `applied` that the [reconciled](reconcile) log retains.
/// Without them, a member that restarts often would never trim its log.
///
/// # Errors
///
/// Fails if the log cannot be read.
pub fn load_retained_entries(node: &mut Node, log: &Opened, applied: Index) -> Result<(), Fault> {
    let reader = log.log.reader();
    let mut next = log.marker.position.index.next();
    while next <= applied {
        let entries = reader.read(next, applied, READ_BYTES_MAX).map_err(|error| match error {
            ReadError::Fault(fault) => fault,
            error => unreachable!("a reconciled log must contain entry {next}: {error}"),
        })?;
        node.record_retained(&entries);
        next = Index(next.0 + entries.len() as u64);
    }
    Ok(())
}

/// Checks whether a peer's copy of the state can contain this log's committed entries. If it
/// cannot, the copy belongs to another history, and this returns a description of the conflict. The
/// copy must have been taken after the log was last written.
#[must_use]
pub fn find_history_conflict(log: &Opened, copy: &Marker) -> Option<String> {
    let commit = log.hard_state.commit;
    let committed_runs = log.runs.iter().filter(|run| run.first <= commit);
    let commit_term = committed_runs.map(|run| run.term).fold(log.marker.position.term, Ord::max);
    let Position { index, term } = copy.position;
    (index <= commit || term < commit_term).then(|| {
        format!(
            "this log has committed index {commit} of term {commit_term}, the cluster index \
             {index} \
             of term {term}"
        )
    })
}

/// Resets the log to continue after a peer's copy of the state, as it would after a snapshot from
/// the leader. The copy must have been taken after the log was last written.
///
/// # Errors
///
/// Fails if the log cannot be written.
pub fn reset_log_to_copy(opened: &mut Opened, copy: &Marker) -> Result<(), Fault> {
    let HardState { term, commit, .. } = opened.hard_state;
    let position = copy.position;
    // A member's term must not be below that of its last entry. The vote is cleared, because the
    // member has not voted in the new term.
    if term < position.term {
        opened.log.append(&[], Some(HardState { term: position.term, vote: None, commit }))?;
        opened.log.sync()?;
    }
    // Discarding the log is safe: each of its entries is either in the copy, or can never be
    // committed.
    opened.log.install(copy)
}
