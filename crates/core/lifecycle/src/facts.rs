//! What a member knows when it decides: its flags, its directory, and its cluster.

use alloc::string::String;
use alloc::sync::Arc;
use alloc::vec::Vec;

use journal::FaultKind;
use raftlog::{Identity, Opened};
use recovery::Timeline;
use state::{Member, Members, Published};
use units::{ClusterId, HardState, Index, NodeId, Position, Term};

/// The term of the entries that add the founders. No leader has it.
pub(crate) const BOOTSTRAP_TERM: Term = Term(1);

/// The flags and parts that decide how a member starts.
#[derive(Clone, Copy, Debug, Default)]
pub struct StartFlags {
    /// `--initial-cluster-state=existing`
    pub joins: bool,
    /// `--consensus=journal`
    pub has_journal: bool,
    /// `--auto-repair`
    pub auto_repair: bool,
    /// `--autopilot`
    pub autopilot: bool,
    /// `--autopilot-restore`
    pub restores: bool,
    /// Whether `--force-new-cluster` acts in this start. [`force`](crate::force) decides that.
    pub force_new: bool,
    /// The feature gate `InitialCorruptCheck`.
    pub initial_corrupt_check: bool,
    /// `--unsafe-allow-outdated-etcd`
    pub allows_outdated_etcd: bool,
    /// `--max-learners`
    pub learners_max: usize,
    /// Whether the log is only in memory.
    pub has_volatile_log: bool,
    /// Whether the engine is only in memory.
    pub has_volatile_engine: bool,
    /// Whether the transport can connect to etcd.
    pub speaks_etcd: bool,
}

impl StartFlags {
    /// Whether there are peers that can repair this member, and files that keep the result.
    pub(crate) fn can_repair(self) -> bool {
        !(self.force_new || self.has_journal || self.has_volatile_log || self.has_volatile_engine)
    }

    /// Whether a start repairs damaged or lost data.
    pub(crate) fn should_repair(self) -> bool {
        self.auto_repair && self.can_repair()
    }
}

/// What a data directory contains.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum DataDirKind {
    /// The files of etcd, or a conversion that is not complete.
    Etcd,
    /// The files of etcdd, or none.
    Etcdd(DataDirContents),
}

/// The files of etcdd in a data directory.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct DataDirContents {
    /// Whether there is an engine, empty or not.
    pub has_engine: bool,
    /// Whether there is a raft log, or the witness of a journal's member.
    pub has_log: bool,
    /// What an earlier start has noted, and the text of that note.
    pub note: Option<(RepairNote, String)>,
}

/// A note that the next start must replace the engine.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RepairNote {
    /// The member has led apart from its cluster. A repair could discard acknowledged writes.
    Forked,
    /// The log ends before the high-water mark. Only one start heeds this note, because the
    /// operator may put the newest log back.
    Stale,
    /// The log lacks entries or votes that the member has promised to keep.
    Outdated,
    /// The other members have left etcd for a closed cluster, and this one for an open cluster.
    LeftOpen,
    /// The engine is damaged.
    Damaged,
    /// The member was removed. With the autopilot, it may return as another one.
    Removed,
}

/// What an opened log contains.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LogSummary {
    /// Its member and cluster.
    pub identity: Identity,
    /// The position before its first entry.
    pub start: Position,
    /// The position of its last entry.
    pub last: Position,
    /// Its term, vote and commit index.
    pub hard_state: HardState,
}

impl LogSummary {
    /// Summarizes a log.
    #[must_use]
    pub fn of(log: &Opened) -> Self {
        let Opened { identity, last, hard_state, .. } = *log;
        Self { identity, start: log.marker.position, last, hard_state }
    }

    /// Whether the log has the founders, and no entry of a leader.
    pub(crate) fn is_bootstrap_only(self) -> bool {
        self.last.term == BOOTSTRAP_TERM
    }

    /// Whether the log is as a restore leaves it: it begins after the entries that add the
    /// founders. The old cluster has the same IDs if its token was the same.
    pub(crate) fn is_restored(self) -> bool {
        self.is_bootstrap_only() && self.last == self.start
    }

    /// Whether the log has neither a vote nor a committed entry.
    pub(crate) fn is_unused(self) -> bool {
        let HardState { term, commit, .. } = self.hard_state;
        term.max(self.last.term) <= BOOTSTRAP_TERM && commit.max(self.start.index) == Index(0)
    }
}

/// The members of a cluster, as one of them lists them.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Membership {
    /// The cluster.
    pub cluster: ClusterId,
    /// Its members.
    pub members: Vec<Member>,
    /// The [first revision](crate::fencing::ForkHistory::first_revision) of the member that lists
    /// them, if it was asked for that.
    pub first_revision: Option<i64>,
}

impl Membership {
    /// Whether this member has run in the cluster. A member publishes its client URLs only after it
    /// has stored an entry of a leader.
    pub(crate) fn has_run(&self, id: NodeId) -> bool {
        self.members.iter().any(|member| member.id == id.0 && !member.client_urls.is_empty())
    }

    /// Whether the cluster has removed this bootstrap member. The cluster ID is a hash of all
    /// bootstrap members, and each of them is added before any member publishes its client URLs.
    pub(crate) fn has_removed(&self, bootstrap_member: Identity) -> bool {
        self.cluster == bootstrap_member.cluster
            && self.members.iter().any(|member| !member.client_urls.is_empty())
            && self.members.iter().all(|member| member.id != bootstrap_member.node.0)
    }
}

/// The identity of a new member, and the members of its cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct InitialCluster {
    /// The IDs of the member and its cluster.
    pub identity: Identity,
    /// All members, including this one.
    pub members: Vec<Member>,
}

impl InitialCluster {
    pub(crate) fn peers(&self) -> Vec<Member> {
        self.members.iter().filter(|member| member.id != self.identity.node.0).cloned().collect()
    }
}

/// What a running member knows about itself and its cluster.
#[derive(Clone, Debug)]
pub struct MemberView {
    /// The IDs of the member and its cluster.
    pub identity: Identity,
    /// The members in its applied state.
    pub members: Arc<Members>,
    /// The position of that state.
    pub applied: Position,
    /// The revision of that state.
    pub revision: i64,
    /// The position of its last entry.
    pub last: Position,
    /// The timeline of its applied state.
    pub timeline: Arc<Timeline>,
    /// Whether the cluster is open for etcd.
    pub is_mixed: bool,
    /// See [`Published::is_undecided`].
    pub is_undecided: bool,
    /// Whether the member checks permissions.
    pub is_auth_enabled: bool,
    /// Whether it knows a leader.
    pub has_leader: bool,
    /// Whether the cluster lists its client URLs, and it has applied what was committed then.
    pub has_joined: bool,
    /// The members to which it has no connection.
    pub unconnected: Vec<NodeId>,
    /// A member whose last known program is an etcd that does not check all permissions.
    pub outdated_etcd: Option<(NodeId, [u16; 3])>,
    /// The present fault of its journal.
    pub journal_fault: Option<FaultKind>,
    /// Whether its disk has no room for further entries.
    pub is_disk_full: bool,
}

impl MemberView {
    /// What a state shows. The owner sets the fields that follow from connections and the log.
    #[must_use]
    pub fn of(identity: Identity, state: &Published) -> Self {
        Self {
            identity,
            members: Arc::clone(&state.members),
            applied: state.applied,
            revision: state.snapshot.revision().0,
            last: state.applied,
            timeline: Arc::clone(state.timeline()),
            is_mixed: state.open_version().is_some(),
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

    /// Whether the member has applied an entry of a leader.
    pub(crate) fn has_leader_entry(&self) -> bool {
        self.applied.term > BOOTSTRAP_TERM
    }
}
