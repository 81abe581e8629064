//! The inputs of the life cycle's decisions: a member's flags, its data directory and its view of
//! the cluster.

use alloc::string::String;
use alloc::sync::Arc;
use alloc::vec::Vec;

use journal::FaultKind;
use raftlog::{Identity, Opened};
use recovery::Timeline;
use state::{Member, Members, Published};
use units::{ClusterId, HardState, Index, NodeId, Position, Term};

/// The term of the bootstrap entries, which add the initial members. No leader is elected in this
/// term.
pub(crate) const BOOTSTRAP_TERM: Term = Term(1);

/// The flags, and the properties of the selected log, engine and transport, that decide how a
/// member starts.
#[derive(Clone, Copy, Debug, Default)]
pub struct StartFlags {
    /// Whether `--initial-cluster-state=existing` is set.
    pub joins_existing: bool,
    /// Whether `--consensus=journal` is set.
    pub has_journal: bool,
    /// Whether `--auto-repair` is set.
    pub auto_repair: bool,
    /// Whether `--autopilot` is set.
    pub autopilot: bool,
    /// Whether `--machine-dir` is set.
    pub has_machine_dir: bool,
    /// Whether `--autopilot-restore` is set.
    pub autopilot_restore: bool,
    /// Whether `--force-new-cluster` takes effect in this start, as decided by
    /// [`force`](crate::force).
    pub force_new: bool,
    /// Whether the `InitialCorruptCheck` feature gate is enabled.
    pub initial_corrupt_check: bool,
    /// Whether `--unsafe-allow-outdated-etcd` is set.
    pub allows_outdated_etcd: bool,
    /// The value of `--max-learners`.
    pub learners_max: usize,
    /// Whether the Raft log is in memory only.
    pub has_volatile_log: bool,
    /// Whether the storage engine is in memory only.
    pub has_volatile_engine: bool,
    /// Whether the transport supports etcd's peer protocol.
    pub speaks_etcd: bool,
}

impl StartFlags {
    /// Returns whether a repair is possible: it needs Raft peers to copy from, and durable storage
    /// for the result.
    pub(crate) fn can_repair(self) -> bool {
        !(self.force_new || self.has_journal || self.has_volatile_log || self.has_volatile_engine)
    }

    /// Returns whether startup repairs damaged or lost data automatically.
    pub(crate) fn should_repair(self) -> bool {
        self.auto_repair && self.can_repair()
    }
}

/// The format of a data directory.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum DataDirKind {
    /// An etcd data directory, or an incomplete conversion of one.
    Etcd,
    /// An etcdd data directory, which may be empty.
    Etcdd(DataDirContents),
}

/// The contents of an etcdd data directory.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct DataDirContents {
    /// Whether there is a storage engine, empty or not.
    pub has_engine: bool,
    /// Whether there is a Raft log. With a journal, whether the directory that stands in for the
    /// log exists.
    pub has_log: bool,
    /// The repair marker that an earlier run has left, and its text.
    pub repair_marker: Option<(RepairMarker, String)>,
}

/// A marker file in the data directory. It tells the next start that the engine must be replaced,
/// and why.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RepairMarker {
    /// The member has acted as a leader separately from its cluster. A repair could discard
    /// acknowledged writes.
    Forked,
    /// The log ends before the high-water mark, a separately stored index that the member is known
    /// to have synced. The note applies only to the next start, because the operator may put the
    /// current log back after that.
    BelowHighWaterMark,
    /// The log lacks entries that the member has acknowledged, or votes that it has cast.
    Outdated,
    /// This member has converted its etcd data for a mixed cluster, but the other members have
    /// converted theirs for an etcdd-only cluster.
    PeersAreEtcddOnly,
    /// The engine is corrupt.
    Damaged,
    /// The member was removed. With the autopilot, its machine may rejoin as a new member.
    Removed,
}

/// A summary of an opened Raft log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LogSummary {
    /// The member and cluster IDs.
    pub identity: Identity,
    /// The position before the first entry.
    pub start: Position,
    /// The position of the last entry.
    pub last: Position,
    /// The term, vote and commit index.
    pub hard_state: HardState,
}

impl LogSummary {
    /// Summarizes a log.
    #[must_use]
    pub fn of(log: &Opened) -> Self {
        let Opened { identity, last, hard_state, .. } = *log;
        Self { identity, start: log.marker.position, last, hard_state }
    }

    /// Returns whether the log has only the bootstrap entries, and no entry from a leader.
    pub(crate) fn is_bootstrap_only(self) -> bool {
        self.last.term == BOOTSTRAP_TERM
    }

    /// Returns whether the log comes straight from a snapshot restore: it is empty, and starts
    /// after the bootstrap entries. Such a log has the same IDs as the old cluster's, if the
    /// restore used the same cluster token.
    pub(crate) fn is_restored(self) -> bool {
        self.is_bootstrap_only() && self.last == self.start
    }

    /// Returns whether the log has neither a vote nor a committed entry.
    pub(crate) fn is_unused(self) -> bool {
        let HardState { term, commit, .. } = self.hard_state;
        term.max(self.last.term) <= BOOTSTRAP_TERM && commit.max(self.start.index) == Index(0)
    }
}

/// A cluster's member list, as reported by one of its members.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Membership {
    /// The cluster ID.
    pub cluster: ClusterId,
    /// The members.
    pub members: Vec<Member>,
    /// The [first revision](crate::fencing::ForkHistory::first_revision) of the reporting member,
    /// if that was requested.
    pub first_revision: Option<i64>,
}

impl Membership {
    /// Returns whether the member `id` has run in the cluster. A member publishes its client URLs
    /// only after it has stored an entry from a leader.
    pub(crate) fn has_run(&self, id: NodeId) -> bool {
        self.members.iter().any(|member| member.id == id.0 && !member.client_urls.is_empty())
    }

    /// Returns whether the cluster has removed this bootstrap member.
    ///
    /// The cluster ID is a hash of all bootstrap members, so a matching ID shows that the member
    /// was one of them. All of them are added before any member publishes its client URLs. So once
    /// a member has client URLs, a missing bootstrap member must have been removed.
    pub(crate) fn has_removed(&self, bootstrap_member: Identity) -> bool {
        self.cluster == bootstrap_member.cluster
            && self.members.iter().any(|member| !member.client_urls.is_empty())
            && self.members.iter().all(|member| member.id != bootstrap_member.node.0)
    }
}

/// The identity of a new member, and the members of the cluster that it bootstraps or joins.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct InitialCluster {
    /// The member and cluster IDs.
    pub identity: Identity,
    /// All members, including this one.
    pub members: Vec<Member>,
}

impl InitialCluster {
    pub(crate) fn peers(&self) -> Vec<Member> {
        self.members.iter().filter(|member| member.id != self.identity.node.0).cloned().collect()
    }
}

/// A running member's view of itself and its cluster.
#[derive(Clone, Debug)]
pub struct MemberView {
    /// The member and cluster IDs.
    pub identity: Identity,
    /// The membership in the applied state.
    pub members: Arc<Members>,
    /// The position of the last applied entry.
    pub applied: Position,
    /// The revision of the applied state.
    pub revision: i64,
    /// The position of the last log entry.
    pub last: Position,
    /// The timeline of the applied state.
    pub timeline: Arc<Timeline>,
    /// Whether the cluster is mixed.
    pub is_mixed: bool,
    /// Whether the cluster is so new that it can still become a mixed cluster. See
    /// [`Published::is_undecided`].
    pub is_undecided: bool,
    /// Whether authentication is enabled. It is `false` while the member is out of service because
    /// its data differs from that of its etcd peers.
    pub is_auth_enabled: bool,
    /// Whether the member knows a leader.
    pub has_leader: bool,
    /// Whether the member has finished joining: the cluster lists its client URLs, and it has
    /// applied all entries that were committed by then.
    pub has_joined: bool,
    /// The members to which this member has no connection.
    pub unconnected: Vec<NodeId>,
    /// The ID and version of a member that was last seen running an outdated etcd, which does not
    /// check all permissions in transactions.
    pub outdated_etcd: Option<(NodeId, [u16; 3])>,
    /// The journal's current database error, if any.
    pub journal_fault: Option<FaultKind>,
    /// Whether the disk has no space for more entries.
    pub is_disk_full: bool,
}

impl MemberView {
    /// Builds a view from the applied state. The caller sets the fields that depend on connections
    /// and on the log.
    #[must_use]
    pub fn of(identity: Identity, state: &Published) -> Self {
        Self {
            identity,
            members: Arc::clone(&state.members),
            applied: state.applied,
            revision: state.snapshot.revision().0,
            last: state.applied,
            timeline: Arc::clone(state.timeline()),
            is_mixed: state.mixed_version().is_some(),
            is_undecided: state.is_undecided(),
            is_auth_enabled: state.auth.is_enabled() && state.out_of_service().is_none(),
            has_leader: false,
            has_joined: false,
            unconnected: Vec::new(),
            outdated_etcd: None,
            journal_fault: None,
            is_disk_full: false,
        }
    }

    pub(crate) fn peers(&self) -> Vec<Member> {
        let members = self.members.current.values();
        members.filter(|member| member.id != self.identity.node.0).cloned().collect()
    }

    /// Returns whether the member has applied an entry from a leader.
    pub(crate) fn has_leader_entry(&self) -> bool {
        self.applied.term > BOOTSTRAP_TERM
    }
}
