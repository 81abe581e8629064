//! Implements `--force-new-cluster`: makes a member the only one in its cluster, after the cluster
//! has permanently lost its quorum.
//!
//! The other members are removed by ordinary log entries, which are committed without a quorum. A
//! member that joins later therefore gets the same state from the log as from a snapshot. The
//! entries depend only on the log and the storage engine, so an interrupted recovery can be rerun.
//!
//! etcd discards the entries above the commit index. etcdd keeps them, because the persisted commit
//! index lags behind the real one, so the cluster may have acknowledged them.
//!
//! The recovery also forks a new timeline. Members on different timelines exchange no data. A
//! timeline records the cause of its fork: `Forced` or `Restored`.

use std::sync::Arc;

use backend::Backend;
use bytes::Bytes;
use hosting::{entropy, unix_ms};
use machine_etcd::marker;
use node::encode_change;
use raftlog::{Opened, ReadError, TermRun};
use recovery::{ForkCause, TimelineId, safe_revision};
use state::{
    CommonVersion, MemberChange, Members, Published, ReplicatedState, database, predict_members,
    with_timeline,
};
use tracing::info;
use units::{Entry, EntryKind, HardState, Index, Position, Term, Time};

use crate::config::{Config, RevisionRaise};
use crate::error::StopReason;
use crate::log_lines;

/// How many bytes of entries are read and applied at once. This limits the recovery's memory use.
const READ_BYTES_MAX: usize = 4 << 20;

/// Removes all other members, applies the whole log, and forks a new timeline. The log must already
/// be consistent with the engine.
pub(crate) fn force_new_cluster(
    opened_log: &mut Opened,
    machine: &mut ReplicatedState,
    config: &Config,
) -> Result<(), StopReason> {
    let local_id = opened_log.identity.node;
    let (members, mut last_kept) =
        final_members(opened_log, machine.published(), config.state.learners_max)?;
    let Some(member) = members.current.get(&local_id) else {
        return Err(StopReason::Unfit(format!(
            "cannot force a new cluster: member {local_id} has not received the data of its \
             cluster; use the data directory of another member"
        )));
    };
    // Forcing a voter ends the old cluster, but forcing a learner leaves it working. A learner must
    // therefore not fork with the cause `Forced`. It uses `Restored`, because the timeline's text
    // format cannot express a third cause.
    //
    // The learner forks before its promotion. Otherwise a rerun after an interruption would mistake
    // it for a voter.
    if member.is_learner {
        // This empty entry overwrites the entries after `last_kept`.
        append_and_commit(opened_log, last_kept, [(EntryKind::Normal, Bytes::new())])?;
        apply_all(opened_log, machine, config)?;
        fork_timeline(opened_log, machine, config, ForkCause::Restored(0))?;
        last_kept = opened_log.last.index;
    }
    // The promotion comes first, because the last voter cannot be removed.
    let promotion = member.is_learner.then_some(MemberChange::Promote { id: local_id });
    let others = members.current.keys().filter(|id| **id != local_id);
    let changes = promotion.into_iter().chain(others.map(|id| MemberChange::Remove { id: *id }));
    let changes =
        changes.map(|change| (EntryKind::ConfChange, encode_change(&change.to_conf_change(0))));
    append_and_commit(opened_log, last_kept, changes)?;
    // Apply before the node starts, so that it never follows a leader of the old cluster.
    apply_all(opened_log, machine, config)?;
    // A voter forks last, because the fork's revision is known only after the last entry.
    if member.is_learner {
        Ok(())
    } else {
        fork_timeline(opened_log, machine, config, ForkCause::Forced)
    }
}

/// Raises the revision of a forced member, and marks it as compacted. The engine must hold
/// `published` durably, and the log must end there.
///
/// No entry describes the raise, so this first drops the whole log, and later members get a
/// snapshot. The timeline's fork keeps the old revision, which is the last one that both sides
/// share.
pub(crate) fn raise_revision(
    opened_log: &mut Opened,
    backend: &dyn Backend,
    published: &Published,
    raise: &RevisionRaise,
) -> Result<(), StopReason> {
    let revision = published.snapshot.revision();
    // If an interrupted start has raised the revision, it has also saved the history.
    if published.snapshot.compacted() < revision {
        (raise.save_history)(published)?;
    }
    let marker = marker(published);
    opened_log.log.install(&marker)?;
    opened_log.runs.clear();
    opened_log.marker = marker;
    let now_s = (unix_ms() / 1000).cast_signed();
    let bump = safe_revision::choose(now_s, revision.0, now_s).abs_diff(revision.0);
    let raised = database::bump_revision(backend, bump)?.ok_or_else(|| {
        StopReason::Unfit(format!("revision {revision} is too large to be raised"))
    })?;
    backend.sync()?;
    info!("previous-revision" = revision.0, "revision" = raised.0, "raised the revision");
    Ok(())
}

/// Forks a new timeline, and commits and applies the entry that records it. Does nothing if the
/// cluster has no timeline yet.
fn fork_timeline(
    opened_log: &mut Opened,
    machine: &mut ReplicatedState,
    config: &Config,
    cause: ForkCause,
) -> Result<(), StopReason> {
    let state = Arc::clone(machine.published());
    let timeline = state.timeline().fork(state.snapshot.revision().0, cause);
    let Some(version) = state.cluster_version.filter(|_| !timeline.is_unknown()) else {
        return Ok(());
    };
    let command = CommonVersion { version, level: state.level }.command();
    let command = with_timeline(command, &timeline.or_id(TimelineId(entropy())));
    append_and_commit(
        opened_log,
        opened_log.last.index,
        [(EntryKind::Normal, state::encode(&command))],
    )?;
    apply_all(opened_log, machine, config)
}

fn apply_all(
    opened_log: &Opened,
    machine: &mut ReplicatedState,
    config: &Config,
) -> Result<(), StopReason> {
    while machine.published().applied.index < opened_log.last.index {
        let entries = read_after(opened_log, machine.published().applied.index)?;
        let previous = Arc::clone(machine.published());
        machine.apply(Time::default(), &entries)?;
        log_lines::members::log_applied_changes(
            opened_log.identity,
            &previous,
            &entries,
            config.state.learners_max,
        );
    }
    Ok(())
}

/// Decides which entries to keep: the whole log, or the entries before an uncommitted removal of
/// this member. Returns the member list after the last kept entry, and that entry's index.
fn final_members(
    opened_log: &Opened,
    published: &Published,
    learners_max: usize,
) -> Result<(Arc<Members>, Index), StopReason> {
    let mut members = Arc::clone(&published.members);
    let mut last_kept = published.applied.index;
    while last_kept < opened_log.last.index {
        for entry in read_after(opened_log, last_kept)? {
            let next_members =
                predict_members(published, Arc::clone(&members), &entry, learners_max);
            if next_members.removed.contains(&opened_log.identity.node) {
                let is_committed = entry.index <= opened_log.hard_state.commit;
                return if is_committed {
                    Err(StopReason::Removed)
                } else {
                    Ok((members, last_kept))
                };
            }
            members = next_members;
            last_kept = entry.index;
        }
    }
    Ok((members, last_kept))
}

/// Appends entries after `last_kept`, in a new term, and commits the whole log.
fn append_and_commit(
    opened_log: &mut Opened,
    last_kept: Index,
    new_entries: impl IntoIterator<Item = (EntryKind, Bytes)>,
) -> Result<(), raftlog::Fault> {
    let term = Term(opened_log.hard_state.term.max(opened_log.last.term).0 + 1);
    let entries = (last_kept.next().0..).zip(new_entries);
    let entries =
        entries.map(|(index, (kind, data))| Entry { kind, term, index: Index(index), data });
    let entries: Vec<Entry> = entries.collect();
    // Update the cached description of the log, because the member starts from it without reopening
    // the log. `runs` lists the first index of each term.
    if let Some(last) = entries.last() {
        opened_log.last = Position { term, index: last.index };
        opened_log.runs.retain(|run| run.first <= last_kept);
        opened_log.runs.push(TermRun { first: last_kept.next(), term });
    }
    opened_log.hard_state = HardState { term, vote: None, commit: opened_log.last.index };
    opened_log.log.append(&entries, Some(opened_log.hard_state))?;
    opened_log.log.sync()
}

/// Reads a batch of at least one entry after `index`.
fn read_after(opened_log: &Opened, index: Index) -> Result<Vec<Entry>, StopReason> {
    let read = opened_log.log.reader().read(index.next(), opened_log.last.index, READ_BYTES_MAX);
    read.map_err(|error| match error {
        ReadError::Fault(fault) => StopReason::Log(fault),
        _ => StopReason::LogAndEngineMismatch(format!("the log has no entry after {index}")),
    })
}
