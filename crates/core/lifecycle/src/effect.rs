//! The effects and events of a [`Lifecycle`](crate::Lifecycle).

use alloc::boxed::Box;
use alloc::string::String;
use alloc::vec::Vec;
use core::time::Duration;

use journal::Fault;
use raftlog::Identity;
use recovery::TimelineId;
use state::{Member, Version};
use units::{ClusterId, Index, NodeId};

use crate::discovery::{DataDirState, DiscoveryRound};
use crate::facts::{DataDirKind, InitialCluster, LogSummary, MemberView, Membership, RepairNote};
use crate::fencing::{DataExtent, FenceReason, TimelineRecord, TimelineReport};
use crate::force::{ForceRecord, ForceRefusal, ForceTiming};
use crate::peer_versions::{ConversionPeers, ProbedPeer};
use crate::stop::StopReason;

/// What the owner must do next. [`Event::Done`] follows, unless a variant names another event.
/// [`Event::Failed`] can follow each of them.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Effect {
    /// Look at the data directory without changing it: [`Event::Inspected`].
    Inspect,
    /// Wait for this time.
    Pause(Duration),
    /// Ask which programs these members run: [`Event::Probed`]. A member of another cluster counts
    /// as absent. Without an ID, that is a cluster that has none of these members.
    Probe(Vec<Member>, Option<ClusterId>),
    /// Like [`Probe`](Self::Probe), but wait longer if no member responds.
    ProbeToJoin(Vec<Member>, ClusterId),

    /// Ask for the reports at these peer URLs: [`Event::TimelinesFound`].
    FindTimelines(Vec<String>),
    /// Ask all known machines whether they have a quorum: [`Event::QuorumChecked`].
    CheckQuorumLost,
    /// Read how far the data reaches, and the term at this index: [`Event::Measured`].
    MeasureData(Index),
    /// Store this record. A failure is only logged, because a full disk must not stop the member.
    SaveTimeline(Box<TimelineRecord>),
    /// Durably store this record, unless it is stored already.
    SaveForce(ForceRecord),
    /// Durably store this record, and remove the notes that only a finished force makes harmless.
    FinishForce(Box<TimelineRecord>),
    /// Log etcd's line for a force, with the former commit index. A script may stop the member as
    /// soon as it appears.
    LogForce(Index),
    /// Run a [`TimelineMonitor`](crate::timeline_monitor::TimelineMonitor) from now on.
    StartMonitor(ForceTiming),

    /// Begin to convert etcd's directory, or complete a conversion. If the result depends on other
    /// members, [`Event::PeersListed`] follows before anything is changed.
    BeginConversion,
    /// Show this to the members that probe this one, until the conversion has ended.
    AnnounceStatus(ConversionStatus),
    /// Complete the conversion.
    Convert(ConversionPeers),

    /// Replace the engine with a copy that a majority of the voters confirms.
    Repair,
    /// Open the engine and the log: [`Event::Opened`].
    Open,
    /// Open the engine, which has no log: [`Event::EngineOpened`].
    OpenEngine,

    /// Check the flags, and find the members that they name: [`Event::Discovered`].
    Discover,
    /// Ask those members for their list of members: [`Event::MembersListed`].
    FetchMembers,
    /// Compare this list with the flags: [`Event::Matched`].
    MatchMembers(Membership),
    /// Create the missing folders of the data directory.
    MakeDirectory,
    /// Create the engine, unless it is open.
    CreateEngine,
    /// Durably mark the empty engine as open for etcd of this version.
    EnableMixedMode(Version),
    /// Create an empty log.
    CreateLog(Identity),
    /// Durably complete the log's first entries, which add these founders.
    Bootstrap(Vec<Member>),
    /// Durably note that this member has run before, and has no log.
    NoteWiped(NodeId),

    /// Read the IDs in the log, and close it again: [`Event::IdentityRead`].
    ReadIdentity,
    /// Show to other machines what this one holds, and ask them the same:
    /// [`Event::RoundFinished`].
    FindCluster(DataDirState),
    /// Ask the member at this address to add this one as a learner. [`Event::Declined`] can follow.
    RequestJoin(String),
    /// Look into the target of backups: [`Event::BackupsListed`], or [`Event::Declined`].
    ListBackups,
    /// Stop showing this machine as empty. Draw random IDs for a cluster of these founders:
    /// [`Event::IdsGenerated`].
    GenerateIds(Vec<Member>),
    /// Like [`GenerateIds`](Self::GenerateIds), and write the newest backup into the data directory.
    Restore(Vec<Member>),
    /// End the running member as a removed one. Only [`Event::Failed`] follows.
    StopAsRemoved,
    /// Close the member's files, and rename them.
    SetAside(SetAsideReason),

    /// Open the engine and the witness of a journal's member: [`Event::LocalCopyOpened`].
    OpenLocalCopy,
    /// Read the journal's head: [`Event::JournalResponded`].
    ReadHead,
    /// Create the cluster, unless another member was faster: [`Event::JournalResponded`].
    CreateCluster,
    /// Draw a member ID, and begin a log in memory after the engine's state.
    ResumeLocalCopy(ClusterId),

    /// Start the member's threads and its transport: [`Event::Running`].
    Run {
        /// The other members, if the member's own state does not know them yet.
        peers: Vec<Member>,
        /// Whether it was a member before.
        is_restarted: bool,
        /// Whether it must ignore its peers until [`crate::bootstrap_check`] trusts them.
        ignores_peers: bool,
        /// Whether it first removes all other members, and begins a timeline.
        forces_cluster: bool,
    },
    /// Write the file that keeps etcd from starting on the directory.
    WritePlaceholder,
    /// Compare the keyspace with those of the other members.
    CheckData,
    /// Answer peers, and serve the metrics URLs.
    ServePeers,
    /// Wait until the member has joined, but only for a moment: [`Event::Observed`].
    AwaitJoining,
    /// Wait until upkeep has compared the data with that of the members that run etcd.
    CompareWithEtcd,
    /// Serve clients. Only [`Event::Failed`] follows, when the member ends by itself.
    Serve,

    /// Write this note, with the text of the failure.
    WriteNote(RepairNote),
    /// End the member. No event follows.
    Exit {
        /// Why it does not start; `None` if the cause of [`Event::Failed`] says that.
        refusal: Option<StartRefusal>,
        /// What its process does afterwards.
        next: ExitAction,
    },
}

/// Why a forced start is not known to be safe.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ForceHazard {
    /// A machine still has a quorum. The field is its URL.
    #[error("the cluster still works at {0}; omit --force-new-cluster")]
    QuorumExists(String),
    /// The other machines could not be queried, for this reason.
    #[error("{0}")]
    CheckFailed(String),
}

/// The result of an [`Effect`].
#[derive(Clone, Debug)]
pub enum Event {
    /// The effect has no other result.
    Done,
    /// The effect has failed, or the running member has ended.
    Failed(FailureCause),
    /// What the data directory contains.
    Inspected(DataDirKind),
    /// What the members have answered.
    Probed(Vec<ProbedPeer>),
    /// What runs at the peer URLs.
    TimelinesFound {
        /// The reports, each with its URL.
        reports: Vec<(String, TimelineReport)>,
        /// The URL and the timeline of a machine on which `etcdd init` has restored this cluster.
        restored: Option<(String, TimelineId)>,
    },
    /// Whether the quorum is lost. The error says where the cluster still works.
    QuorumChecked(Result<(), ForceHazard>),
    /// How far the data reaches; `None` if it cannot be read.
    Measured(Option<DataExtent>),
    /// The other members in etcd's directory.
    PeersListed(Vec<Member>),
    /// What the log contains.
    Opened(LogSummary),
    /// The last index that the engine has applied.
    EngineOpened(Index),
    /// The cluster that the flags would found.
    Discovered(InitialCluster),
    /// The answer of a member; `None` if no member has a list.
    MembersListed(Option<Membership>),
    /// How the flags fit the list.
    Matched {
        /// The list.
        known: Membership,
        /// The member that has this member's peer URLs.
        own: Option<NodeId>,
        /// How the flags differ from the list, in etcd's words. It is set if `own` is not.
        mismatch: Option<String>,
    },
    /// The IDs in the log.
    IdentityRead(Identity),
    /// What the other machines have answered.
    RoundFinished(DiscoveryRound),
    /// The effect has had no result, and can be tried again. The text says what is missing.
    Declined(String),
    /// Whether there is a backup. Without a target, there is none.
    BackupsListed(bool),
    /// The cluster that the autopilot founds.
    IdsGenerated(InitialCluster),
    /// What a journal's member has stored.
    LocalCopyOpened {
        /// The cluster from which it has data.
        cluster: Option<ClusterId>,
        /// Whether its engine has applied entries.
        has_state: bool,
        /// Whether a damaged engine was just set aside.
        is_replaced: bool,
    },
    /// The cluster that the journal has under the member's name.
    JournalResponded(Result<Option<ClusterId>, Fault>),
    /// The member runs.
    Running(Box<MemberView>),
    /// What the member knows.
    Observed(Box<MemberView>),
}

/// Why the files of a member are set aside.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SetAsideReason {
    /// They are of no use to the cluster.
    Replaced,
    /// They are from a first start that has stored neither a vote nor a committed entry.
    Unused,
}

/// What a failure means for the member's data.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum FailureCause {
    /// The running member has stopped.
    Stopped(StopReason),
    /// The engine is damaged, or differs from those of the other members.
    Damage,
    /// Nothing.
    Other,
}

/// What a member on etcd's directory shows to the others.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ConversionStatus {
    /// The others must not count it.
    Starting,
    /// It has left etcd, and waits for a majority.
    Waiting,
    /// It converts for a closed cluster.
    ToEtcddOnly,
    /// It converts for an open cluster.
    ToMixed,
}

/// What the process of a member that has ended does.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum ExitAction {
    /// It reports a failure.
    #[default]
    Fail,
    /// It first syncs the engine, which may have the only copy of acknowledged writes.
    SyncAndFail,
    /// It reports success, because an operator has removed the member.
    Retire,
    /// It starts again, and that start repairs the member.
    Repair,
    /// It starts again, as a member with a new ID.
    Rejoin,
    /// It starts again, and that start forces a new cluster.
    Force,
}

/// Why a member does not start.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum StartRefusal {
    /// A successor has replaced its cluster.
    Fenced(Box<FenceReason>),
    /// `--force-new-cluster` is missing, or must not act.
    Force(ForceRefusal),
    /// The note [`Forked`](RepairNote::Forked) exists, with this text.
    Forked(String),
    /// An earlier start has noted that the log is outdated, with this text.
    Outdated(String),
    /// There is a log, but no engine.
    EngineMissing,
    /// There is no log, but the engine has applied this index.
    LogMissing(Index),
    /// The log of an interrupted start belongs to another member or cluster than the flags.
    IdentityMismatch,
    /// The member would found a cluster in which it has run.
    AlreadyBootstrapped(NodeId),
    /// The member has no log, but has run in its cluster.
    Wiped(NodeId),
    /// An operator has removed the member.
    Removed,
    /// No member of the cluster answers.
    ClusterUnknown,
    /// The flags list other members than the cluster has. The text is etcd's.
    MemberMismatch(String),
    /// The cluster has more learners than `--max-learners` allows.
    TooManyLearners,
    /// The member cannot run beside the programs of its peers. The text says why.
    IncompatiblePeers(String),
    /// The journal refuses the member, or is damaged.
    Journal(Fault),
    /// The journal lacks the cluster, and the member must not create it.
    NotInJournal {
        /// The cluster from which the member has data.
        known: Option<ClusterId>,
    },
}
