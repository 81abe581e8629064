//! Prepares the log when a member starts: for a new cluster, for its engine, or for a copy.

use alloc::format;
use alloc::string::String;

use consensus::{Start, StartMismatch};
use node::Marker;
use raftlog::{Fault, Opened, TermRun};
use units::{Entry, HardState, Index, Position, Term};

/// Writes the first entries of a new cluster into the log, and commits them. They have term 1, and
/// are the same on every founding member. The log must be empty, or hold only the first of them.
///
/// # Errors
///
/// A fault of the log.
pub fn bootstrap(opened: &mut Opened, entries: &[Entry]) -> Result<(), Fault> {
    let Some(last) = entries.last() else { return Ok(()) };
    let hard_state = HardState { term: Term(1), vote: None, commit: last.index };
    let written = entries.partition_point(|entry| entry.index <= opened.last.index);
    opened.log.append(&entries[written..], Some(hard_state))?;
    opened.log.sync()?;
    // The member starts from these fields and does not read the log again, so they must include the
    // new entries.
    opened.hard_state = hard_state;
    opened.last = Position { term: last.term, index: last.index };
    opened.runs = alloc::vec![TermRun { first: entries[0].index, term: Term(1) }];
    Ok(())
}

/// Makes the log match the engine. Returns the state from which consensus starts, or the reason why
/// the log and the engine do not match.
///
/// The engine applies only entries that the log holds durably, and the log is trimmed only up to
/// the engine's durable state. So the engine is ahead of the log only after a crash during the
/// installation of a snapshot: the engine had installed it, the log had not. `installing` is the
/// index of that snapshot, persisted before the installation began. In that case, this function
/// installs the snapshot's marker in the log.
///
/// # Errors
///
/// A fault of the log.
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
    // The other fields describe the log as it was before `install`, so they must follow.
    opened.hard_state = HardState { commit: engine.position.index, ..opened.hard_state };
    opened.runs.clear();
    opened.last = engine.position;
    opened.marker = engine.clone();
    Ok(Start::of(opened, engine))
}

/// The evidence that a copy belongs to another history than this log, if it cannot contain the
/// log's committed entries. The copy must have been taken after the log was last written.
#[must_use]
pub fn find_history_conflict(log: &Opened, copy: &Marker) -> Option<String> {
    let commit = log.hard_state.commit;
    let runs = log.runs.iter().filter(|run| run.first <= commit);
    let committed = runs.map(|run| run.term).fold(log.marker.position.term, Ord::max);
    let Position { index, term } = copy.position;
    (index <= commit || term < committed).then(|| {
        format!(
            "this log has committed index {commit} of term {committed}, the cluster index {index} \
             of term {term}"
        )
    })
}

/// Makes the log continue after a copy at this position, as after a snapshot from the leader. The
/// copy must have been taken after the log was last written.
///
/// # Errors
///
/// A fault of the log.
pub fn reset_log_to_copy(opened: &mut Opened, copy: &Marker) -> Result<(), Fault> {
    let HardState { term, commit, .. } = opened.hard_state;
    let position = copy.position;
    // A member's term is never below that of its last entry. It has not voted in a later term.
    if term < position.term {
        opened.log.append(&[], Some(HardState { term: position.term, vote: None, commit }))?;
        opened.log.sync()?;
    }
    // Each entry of this log is either in the copy, or can never be committed.
    opened.log.install(copy)
}
