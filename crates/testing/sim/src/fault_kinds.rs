//! The faults and operator actions that the simulator can inject into a run.
//!
//! Some faults are not listed here, because they are decided for each network frame
//! (`parameters.rs`): loss, duplication, replay, delay and reordering. A corrupted frame is
//! simulated as a lost one, because TLS detects the corruption, and snapshots have their own
//! checksums. `raftlog_wal::files::SimulatedDisk` decides which unsynced data a power failure
//! discards: writes, whole or torn at sector or page boundaries; file length changes, so that
//! truncated data reappears; and file creations, renames and removals, not necessarily in order.
//! The tally counts how often each of these happens.
//!
//! `world/versions.rs` simulates binaries of different versions in one cluster. Two things are not
//! simulated here, because `server` and `api` implement them: forcing a new cluster from the data
//! of an old one, and rejecting oversized requests.

use std::fmt;

/// A kind of fault or operation.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum FaultKind {
    /// A new member joins as a voter.
    AddMember,
    /// A new member joins as a learner.
    AddLearner,
    /// A client disconnects while it waits for a response.
    ClientDies,
    /// A member loses power. A random selection of its unsynced data survives.
    Crash,
    /// All members lose power.
    CrashAll,
    /// A member loses power, and loses it again during its next startup.
    CrashInRecovery,
    /// A member loses power at one of the next steps of a repair.
    CrashInRepair,
    /// For a moment, a follower can send but receives nothing.
    DeafFollower,
    /// A member's data silently diverges from that of the others.
    Diverge,
    /// An operator enables a downgrade, or restarts a member with the older version.
    Downgrade,
    /// An operator drains a member, or ends the drain.
    Drain,
    /// A clock runs fast or slow.
    Drift,
    /// A write or sync of an engine fails.
    EngineError,
    /// One member, or all others, receive a false report that a running member is down.
    FalseReport,
    /// A clock stands still.
    Freeze,
    /// A disk is full for a while.
    FullDisk,
    /// A member loses power, and the space after its log's end contains garbage.
    GarbageTail,
    /// The leader loses its connections to all other members, but not to clients.
    IsolateLeader,
    /// For a while, a member's calls to the journal fail.
    JournalCut,
    /// For a while, the calls of all members to the journal fail.
    JournalDown,
    /// The journal's database fails over, and rolls back unacknowledged writes.
    JournalFailover,
    /// A clock is set forward or back.
    Jump,
    /// A member's process dies. The data that it wrote stays in the page cache.
    Kill,
    /// A member's data directory is emptied. The member keeps its ID.
    LoseDirectory,
    /// A member's engine is lost, and its log stays.
    LoseEngine,
    /// The leader crashes, is paused or is isolated, and returns soon.
    LoseLeader,
    /// A member stays down, unless the cluster has no leader without it.
    LoseMachine,
    /// The journal's database fails over, and loses acknowledged writes.
    LossyFailover,
    /// All links are restored.
    Mend,
    /// One link is restored.
    MendOne,
    /// An operator converts the cluster to a mixed cluster that etcd can join, or back to an
    /// etcdd-only cluster.
    Migrate,
    /// A fragment of a log write silently lands at the wrong offset.
    Misdirect,
    /// A member is asked to transfer its leadership.
    MoveLeader,
    /// A member restarts on an old copy of its data directory.
    OldCopy,
    /// The network between the members is partitioned, or some links are cut.
    Partition,
    /// A member is paused for longer than an election timeout.
    PauseLong,
    /// A member is paused for less than an election timeout.
    PauseShort,
    /// A member loses power during an operation on its log's disk.
    PowerOff,
    /// A learner becomes a voter.
    Promote,
    /// A read of a log fails.
    ReadError,
    /// A member is removed.
    Remove,
    /// An operator requests the repair of a member, whether its data is wrong or not.
    Repair,
    /// Everything in flight between two members is lost.
    ResetLink,
    /// The next copy that a repair transfers is corrupted in a way that no checksum detects.
    RotCopy,
    /// Records of an engine are damaged.
    RotEngine,
    /// A byte of a log is damaged.
    RotLog,
    /// A received snapshot is damaged before it is installed.
    RotSnapshot,
    /// An operator sets the desired number of voters.
    SetVoters,
    /// A link has little bandwidth.
    SlowLink,
    /// For a while, all logs are slow.
    SlowLogs,
    /// For a while, no sync of one member's log completes.
    StalledLog,
    /// Syncs of a log take seconds.
    StalledSync,
    /// A member shuts down cleanly.
    Stop,
    /// Several members are restarted, one shortly after the other.
    Storm,
    /// A sync of a log fails.
    SyncError,
    /// A member's disks are lost.
    Wipe,
    /// The disks of all members are lost. This happens only with a journal, which still has their
    /// entries.
    WipeAll,
    /// A write to a log fails, or creating, renaming or removing a file.
    WriteError,
}

impl FaultKind {
    /// All kinds.
    pub const ALL: [Self; 58] = [
        Self::AddMember,
        Self::AddLearner,
        Self::ClientDies,
        Self::Crash,
        Self::CrashAll,
        Self::CrashInRecovery,
        Self::CrashInRepair,
        Self::DeafFollower,
        Self::Diverge,
        Self::Downgrade,
        Self::Drain,
        Self::Drift,
        Self::EngineError,
        Self::FalseReport,
        Self::Freeze,
        Self::FullDisk,
        Self::GarbageTail,
        Self::IsolateLeader,
        Self::JournalCut,
        Self::JournalDown,
        Self::JournalFailover,
        Self::Jump,
        Self::Kill,
        Self::LoseDirectory,
        Self::LoseEngine,
        Self::LoseLeader,
        Self::LoseMachine,
        Self::LossyFailover,
        Self::Mend,
        Self::MendOne,
        Self::Migrate,
        Self::Misdirect,
        Self::MoveLeader,
        Self::OldCopy,
        Self::Partition,
        Self::PauseLong,
        Self::PauseShort,
        Self::PowerOff,
        Self::Promote,
        Self::ReadError,
        Self::Remove,
        Self::Repair,
        Self::ResetLink,
        Self::RotCopy,
        Self::RotEngine,
        Self::RotLog,
        Self::RotSnapshot,
        Self::SetVoters,
        Self::SlowLink,
        Self::SlowLogs,
        Self::StalledLog,
        Self::StalledSync,
        Self::Stop,
        Self::Storm,
        Self::SyncError,
        Self::Wipe,
        Self::WipeAll,
        Self::WriteError,
    ];
}

impl fmt::Display for FaultKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Debug::fmt(self, f)
    }
}

/// A set of fault kinds.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct FaultKinds(u64);

impl FaultKinds {
    /// Returns this set with `kind` added.
    #[must_use]
    pub const fn with(self, kind: FaultKind) -> Self {
        Self(self.0 | 1 << kind as u32)
    }

    /// Whether the set contains the kind.
    #[must_use]
    pub const fn contains(self, kind: FaultKind) -> bool {
        self.0 & 1 << kind as u32 != 0
    }
}
