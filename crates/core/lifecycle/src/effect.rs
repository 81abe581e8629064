//! The effects (outputs) and events (inputs) of the startup state machine,
//! [`Lifecycle`](crate::Lifecycle).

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
use crate::facts::{DataDirKind, InitialCluster, LogSummary, MemberView, Membership, RepairMarker};
use crate::fencing::{DataExtent, FenceReason, TimelineRecord, TimelineReport};
use crate::force::{ForceRecord, ForceRefusal, ForceTiming, RecoveryInputs};
use crate::peer_versions::{ConversionPeers, ProbedPeer};
use crate::source_cluster::SourceResponse;
use crate::stop::StopReason;

/// The action that the caller must perform next. It then reports [`Event::Done`], unless the
/// variant names another event. Any effect can also result in [`Event::Failed`]. The variants are
/// grouped by the [steps of a start](crate::start).
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Effect {
    /// Sleep for this duration.
    Pause(Duration),

    // 1. Take over the directory.
    /// Check whether another process uses the data directory, and report [`Event::LockChecked`].
    CheckLock,
    /// Replace the damaged files that the member can regenerate, read the records of its timeline
    /// and its forced starts, and report [`Event::RecordsLoaded`].
    LoadRecords,

    // 2. Ask the peers whether the member may start.
    /// Fetch the timeline reports at these URLs concurrently, and report [`Event::PeersQueried`].
    QueryPeers(Vec<String>),
    /// Ask all known machines whether they have a quorum, and report [`Event::QuorumChecked`].
    CheckQuorumLost,
    /// Read how far the stored data reaches (its revision and the end of its log), and the term of
    /// the entry at this index. Report [`Event::DataMeasured`].
    MeasureData(Index),
    /// Store a record for later starts.
    Save(StartRecord),

    // 3. Open the data.
    /// Inspect the data directory without changing it, and report [`Event::Inspected`].
    Inspect,
    /// Replace the engine with a copy that a majority of the voters confirms.
    Repair,
    /// Open the engine and the Raft log, and report [`Event::Opened`].
    Open,
    /// Ask the other members that the opened engine lists for their release. Report
    /// [`Event::OlderPeerFound`] if that applies to one of them, in the cluster with this ID.
    FindOlderPeer(ClusterId),
    /// Open an engine that has no Raft log, and report [`Event::EngineOpened`].
    OpenEngine,
    /// Fetch the timeline report and the member list at these peer URLs, within
    /// [`RESPONSE_TIMEOUT`](crate::source_cluster::RESPONSE_TIMEOUT), and report
    /// [`Event::SourceResponded`].
    AskSourceCluster(Vec<String>),

    // 3, for an etcd data directory.
    /// Start converting an etcd data directory, or resume an interrupted conversion. If the result
    /// depends on other members, report [`Event::PeersListed`] before changing anything.
    BeginConversion,
    /// Report this status to the peers that probe this member, until the conversion has finished.
    AnnounceStatus(ConversionStatus),
    /// Complete the conversion, for peers in this state.
    Convert(ConversionPeers),

    // 3, with a journal.
    /// Open the engine that holds the local copy of the state, and lock the directory that stands
    /// in for the Raft log. Report [`Event::LocalCopyOpened`].
    OpenLocalCopy,
    /// Read the journal's head, and report [`Event::JournalResponded`].
    ReadHead,
    /// Create the cluster in the journal, unless another member was faster, and report
    /// [`Event::JournalResponded`].
    CreateCluster,
    /// Generate a member ID, and create an in-memory log that starts after the engine's state.
    ResumeLocalCopy(ClusterId),

    // 4. Without data: find the cluster.
    /// Check the flags, determine the initial members that they describe, and report
    /// [`Event::InitialClusterResolved`].
    ResolveInitialCluster,
    /// Fetch the member list from the initial members, and report [`Event::MembersListed`].
    FetchMembers(PeerPatience),
    /// Compare this member list with the flags, and report [`Event::MembersMatched`].
    MatchMembers(Membership),
    /// Find out whether these members run etcd or etcdd, and report [`Event::Probed`]. A peer that
    /// belongs to a different cluster than the given one counts as absent. If no cluster ID is
    /// given, a peer counts as absent if its cluster contains none of these members.
    Probe(Vec<Member>, Option<ClusterId>, PeerPatience),
    /// Like [`Probe`](Self::Probe), but report [`Event::OlderPeerFound`] if that applies to one of
    /// the members. Ask both questions at once, so that a member that is down causes one timeout.
    ProbeReleases(Vec<Member>, Option<ClusterId>, PeerPatience),

    // 4, with the autopilot.
    /// Read the member and cluster IDs from the log, close it again, and report
    /// [`Event::IdentityRead`].
    ReadIdentity,
    /// Run a round of autopilot discovery: publish what data this machine has, query the other
    /// machines, and report [`Event::DiscoveryFinished`].
    RunDiscoveryRound(DataDirState),
    /// Ask the member at this address to add this one as a learner. Report [`Event::Declined`] if
    /// that fails.
    RequestJoin(String),
    /// Check whether the backup target has backups, and report [`Event::BackupsListed`] or
    /// [`Event::Declined`].
    ListBackups,
    /// Report [`Event::Declined`] if the Helm chart's mark in DNS shows that the cluster has run
    /// before, or if the lookup fails.
    CheckChartMark,
    /// Stop reporting this machine as empty, generate random IDs for a cluster of these bootstrap
    /// members, and report [`Event::IdsGenerated`].
    GenerateIds(Vec<Member>),
    /// Like [`GenerateIds`](Self::GenerateIds), but restore the newest backup into the data
    /// directory.
    Restore(Vec<Member>),
    /// Close the member's files, and move them aside.
    SetAside(SetAsideReason),

    // 5. Without data: create it.
    /// Create the data directory and its missing subdirectories.
    MakeDirectory,
    /// Create the engine, unless it is already open.
    CreateEngine,
    /// Durably mark the empty engine as belonging to a mixed cluster with this etcd version.
    EnableMixedMode(Version),
    /// Create an empty Raft log.
    CreateLog(Identity),
    /// Durably write the missing bootstrap entries, which add these members, to the log.
    Bootstrap(Vec<Member>),

    // 6. Run.
    /// Start the member's threads and its transport, and report [`Event::Running`].
    Run(RunOptions),
    /// Log the message that etcd logs for a forced start, with the previous commit index.
    /// Operators' scripts may stop the member as soon as that message appears.
    LogForce(Index),
    /// Add the repair during this start to the member's list of cluster events.
    LogRepair,
    /// Run the initial corruption check, which compares the keyspace with those of the peers.
    CheckData,
    /// Start serving the peer URLs and the metrics URLs.
    ServePeers,
    /// Start a [`TimelineMonitor`](crate::timeline_monitor::TimelineMonitor) in the background.
    StartMonitor(ForceTiming),
    /// Wait briefly for the member to join its cluster, and report [`Event::Observed`].
    AwaitJoining,
    /// Stop the running member, because it was removed. Only [`Event::Failed`] can follow.
    StopAsRemoved,

    // 7. Serve.
    /// In a mixed cluster, wait until the member has compared its data with that of the members
    /// that run etcd.
    CompareWithEtcd,
    /// Commit the repair during this start to the cluster's backup ledger, so that the next backup
    /// does not build on earlier ones.
    CommitRepair,
    /// Write the placeholder file that keeps etcd from starting on the data directory.
    WritePlaceholder,
    /// Serve clients. Only [`Event::Failed`] can follow, if the member later stops by itself.
    Serve,

    // After a refusal or a failure.
    /// Write this repair marker, with the failure's error message.
    WriteRepairMarker(RepairMarker),
    /// Shut the member down. No event follows.
    Exit {
        /// Why the member refuses to start; `None` if the cause in [`Event::Failed`] is the reason.
        refusal: Option<StartRefusal>,
        /// The process's next action.
        next: ExitAction,
    },
}

/// A change to the small files from which a later start learns what has happened.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum StartRecord {
    /// Store the timeline record. A failure is only logged, because a full disk must not stop the
    /// member.
    Timeline(Box<TimelineRecord>),
    /// Durably clear the timeline record.
    NoTimeline,
    /// Durably reset the high-water mark.
    NoHighWaterMark,
    /// Remove this repair marker.
    NoMarker(RepairMarker),
    /// Durably write a repair marker that says that this member has run before, but has lost its
    /// log.
    Wiped(NodeId),
    /// Durably store the record of `--force-new-cluster`, unless it is unchanged.
    Force(ForceRecord),
    /// Complete a forced start: durably store the timeline record, and remove any
    /// [`Outdated`](RepairMarker::Outdated) or [`Forked`](RepairMarker::Forked) repair marker.
    FinishedForce(Box<TimelineRecord>),
}

/// How long a request to the peers may take.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PeerPatience {
    /// The usual timeout, for a member that can continue without a response.
    Brief,
    /// If no peer responds in the usual time, wait as long as etcd would for the first response.
    Extended,
}

/// The argument of [`Effect::Run`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RunOptions {
    /// The other members, if the stored state does not list them yet.
    pub peers: Vec<Member>,
    /// Whether the member restarts from existing data.
    pub is_restarted: bool,
    /// Whether the node must ignore its peers until [`crate::bootstrap_check`] trusts them.
    pub distrusts_peers: bool,
    /// Whether the member first removes all other members, and starts a new timeline.
    pub forces_cluster: bool,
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
    /// The effect has completed, and has no result.
    Done,
    /// The effect has failed, or the running member has stopped.
    Failed(FailureCause),
    /// The state of the data directory's locks.
    LockChecked {
        /// The file that another process has locked, if any.
        locked_path: Option<String>,
        /// Whether the `member` directory exists.
        has_member_dir: bool,
    },
    /// The stored records, and the flags that concern them.
    RecordsLoaded(Box<RecoveryInputs>),
    /// The peer at this URL runs an etcdd release before the previous one.
    OlderPeerFound(String),
    /// The contents of the data directory.
    Inspected(DataDirKind),
    /// The probe result for each member.
    Probed(Vec<ProbedPeer>),
    /// What runs at the peer URLs.
    PeersQueried {
        /// The reports, each with its peer URL.
        reports: Vec<(String, TimelineReport)>,
        /// The URL and the timeline of a machine on which `etcdd init` has restored this cluster.
        restored: Option<(String, TimelineId)>,
    },
    /// The responses from the cluster that this member was restored from.
    SourceResponded(Vec<SourceResponse>),
    /// `Ok` if the quorum is lost. The error says where the cluster is still working.
    QuorumChecked(Result<(), ForceHazard>),
    /// How far the stored data reaches; `None` if it cannot be read.
    DataMeasured(Option<DataExtent>),
    /// The other members that the etcd data directory lists.
    PeersListed(Vec<Member>),
    /// A summary of the opened Raft log.
    Opened(LogSummary),
    /// The engine is open. The field is the last index that the member is known to have stored: the
    /// engine's applied index or the high-water mark, whichever is higher.
    EngineOpened(Index),
    /// The cluster that the flags would bootstrap.
    InitialClusterResolved(InitialCluster),
    /// A peer's member list; `None` if no peer has returned one.
    MembersListed(Option<Membership>),
    /// The result of comparing a member list with the flags.
    MembersMatched {
        /// The member list.
        membership: Membership,
        /// The ID of the listed member that has this member's peer URLs.
        local_id: Option<NodeId>,
        /// The difference between the flags and the list, as etcd's error message. Always set if
        /// `local_id` is `None`.
        mismatch: Option<String>,
    },
    /// The member and cluster IDs in the log.
    IdentityRead(Identity),
    /// The responses to a round of autopilot discovery.
    DiscoveryFinished(DiscoveryRound),
    /// The effect did not succeed, and can be retried. The text says what is missing.
    Declined(String),
    /// Whether a backup exists. It is false if no backup target is configured.
    BackupsListed(bool),
    /// The cluster that the autopilot bootstraps.
    IdsGenerated(InitialCluster),
    /// The local state of a member with a journal.
    LocalCopyOpened {
        /// The cluster that the local data belongs to.
        cluster: Option<ClusterId>,
        /// Whether the engine has applied any entries.
        has_state: bool,
        /// Whether a damaged engine was just moved aside.
        is_replaced: bool,
    },
    /// The ID of the cluster that the journal stores under the configured name, if there is one.
    JournalResponded(Result<Option<ClusterId>, Fault>),
    /// The member's threads are running.
    Running(Box<MemberView>),
    /// The member's current state.
    Observed(Box<MemberView>),
}

/// Why a member's files are moved aside.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SetAsideReason {
    /// The member was replaced, so the cluster has no use for its data.
    Replaced,
    /// The files are left over from an interrupted first start, and contain neither a vote nor a
    /// committed entry.
    Unused,
}

/// The kind of a failure, which decides what happens to the member's data.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum FailureCause {
    /// The running member has stopped.
    Stopped(StopReason),
    /// The engine is corrupt, or its data differs from that of the other members.
    Damage,
    /// A failure that says nothing about the data.
    Other,
}

/// The status that a member reports to its peers while it converts an etcd data directory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ConversionStatus {
    /// The member is not ready, so its peers must not count it toward a majority.
    Starting,
    /// The member has switched from etcd to etcdd, and waits until a majority has done so.
    Waiting,
    /// The member is converting for an etcdd-only cluster.
    ToEtcddOnly,
    /// The member is converting for a mixed cluster.
    ToMixed,
}

/// The action that the process takes after its member has stopped.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum ExitAction {
    /// Exit with an error.
    #[default]
    Fail,
    /// Sync the engine, which may have the only copy of acknowledged writes, and then exit with an
    /// error.
    SyncAndFail,
    /// Exit successfully, because an operator has removed the member.
    Succeed,
    /// Restart, and repair the member during that start.
    Repair,
    /// Restart as a member with a new ID.
    Rejoin,
    /// Restart, and force a new cluster during that start.
    Force,
}

impl ExitAction {
    /// Returns whether a running member must first stop gracefully. That releases its locks for the
    /// next start. It also syncs the engine, the only durable state of a member with a journal.
    #[must_use]
    pub fn needs_graceful_stop(self) -> bool {
        matches!(self, Self::SyncAndFail | Self::Rejoin | Self::Force)
    }
}

/// Why a member refuses to start.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum StartRefusal {
    /// The `member` directory has disappeared while this member waited for its lock.
    DirectoryVanished,
    /// The peer at this URL runs an etcdd release before the previous one.
    OlderPeer(String),
    /// A member with `--machine-dir` has found an etcd data directory. etcd does not maintain the
    /// registry, so a conversion would lose the revocations in it.
    RegistryLost,
    /// The member is fenced, and must stay down.
    Fenced(Box<FenceReason>),
    /// `--force-new-cluster` is missing after an interrupted forced start, or the flag is set but
    /// is not safe to obey.
    Force(ForceRefusal),
    /// An earlier run has left a [`Forked`](RepairMarker::Forked) repair marker with this text: the
    /// member has acted as a leader separately from its cluster.
    Forked(String),
    /// An earlier run has left an [`Outdated`](RepairMarker::Outdated) repair marker with this
    /// text: the log has lost acknowledged entries or votes.
    Outdated(String),
    /// There is a Raft log, but no engine.
    EngineMissing,
    /// There is no Raft log, although the member has stored data up to this index.
    LogMissing(Index),
    /// The log of an interrupted first start has a different member or cluster ID than the flags
    /// imply.
    IdentityMismatch,
    /// The member would bootstrap a cluster in which it has already run.
    AlreadyBootstrapped(NodeId),
    /// The member has no log, although it has run in its cluster before.
    Wiped(NodeId),
    /// An operator has removed the member.
    Removed,
    /// No member of the cluster responds.
    ClusterUnknown,
    /// The members in the flags differ from those of the cluster. The text is etcd's error message.
    MemberMismatch(String),
    /// The cluster has more learners than `--max-learners` allows.
    TooManyLearners,
    /// The member is incompatible with the etcd or etcdd releases that its peers run. The text says
    /// why.
    IncompatiblePeers(String),
    /// The journal rejects the member, or is damaged.
    Journal(Fault),
    /// The cluster does not exist in the journal, and the member must not create it.
    NotInJournal {
        /// The cluster that the member's local data belongs to, if it has any.
        local_cluster: Option<ClusterId>,
    },
}
