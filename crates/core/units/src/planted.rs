//! Deliberate bugs that can be switched on at run time, to check that the tests detect them. The
//! simulator must detect most of them. It does not run the API layer, so bugs whose names begin
//! with `Api` are instead detected in a real cluster, by `cargo xtask nemesis planted`.
//!
//! Only test builds enable the `planted` feature. Without it, [`injected_bug!`] is the
//! constant `false`, and the compiler removes the faulty code. With it, one bug at a time can be
//! switched on for the whole process.
//!
//! [`injected_bug!`]: crate::injected_bug!

#[cfg(feature = "planted")]
use core::sync::atomic::{AtomicU32, Ordering};

/// Evaluates to whether this bug is switched on: `if injected_bug!(SkippedSync) { … }`.
#[macro_export]
macro_rules! injected_bug {
    ($bug:ident) => {
        $crate::planted::PlantedBug::$bug.is_planted()
    };
}

/// Defines [`PlantedBug`] from a list of names and descriptions.
macro_rules! bugs {
    ($($bug:ident => $description:literal,)*) => {
        /// A deliberate bug that can be switched on.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        #[repr(u32)]
        pub enum PlantedBug {
            $(#[doc = $description] $bug),*
        }

        impl PlantedBug {
            /// All bugs with their descriptions.
            pub const ALL: &[(Self, &'static str)] = &[$((Self::$bug, $description)),*];
        }
    };
}

// Each description states the faulty behavior.
bugs! {
    AckBeforeSync => "A follower acknowledges entries before they are durable.",
    AnswerBeforePublish => "A command is completed before its result is readable.",
    CommitOfOldTerm => "A leader commits entries of older terms by counting replicas.",
    CompactionOffByOne => "A compaction deletes versions that its own revision still shows.",
    CompareOfNothing => "A comparison with a missing key always succeeds.",
    DeadHeadLives => "The cache of key heads does not learn that a key was deleted.",
    DequeueWakesNobody => "A watcher that waits for room is not served when its client reads.",
    DoubleVote => "A member votes for several candidates in one term.",
    EarlyAppliedIndex => "The applied index is written before the data of its entries.",
    FailureBranchUnchecked => "Only the success branch of a transaction needs permission.",
    FenceForgetsDelete => "A delete does not reduce the count of live keys.",
    ForgottenVote => "A vote is not persisted.",
    LearnerCounted => "A learner's acknowledgement counts for the quorum.",
    LeaseKeyStays => "A key that moves to another lease also stays attached to the first one.",
    LeaseShortened => "A new leader gives leases only half of their remaining time.",
    LevelUnasked => "The level is raised although some members did not report theirs.",
    LogBeforeEngine => "The log installs a snapshot before the engine holds it durably.",
    LostWatchEvent => "A watcher that has caught up misses the next revision.",
    MissingDirectorySync => "The directory is not synced after a segment is renamed.",
    OldBytesInSegment => "The next segment is prepared with other bytes than zeros.",
    OldLoginAccepted => "A login counts although users or roles have changed since then.",
    OwnBeforeSync => "A leader counts its own entries before they are durable.",
    PreviousOfTxn => "A watch event's previous value comes from the middle of the transaction.",
    ProgressTooEarly => "Watchers that are behind receive progress notifications.",
    ReadBeforeApplied => "A read does not wait until its index is applied.",
    ReadBeforeOpened => "A new leader serves reads before it knows the commit index.",
    RejectedChangeTaken => "The node applies a membership change that the state machine rejected.",
    RevokedPermissionStays => "A user keeps a permission that was revoked from its role.",
    ShortLogElected => "A member votes for a candidate although the candidate's log is behind.",
    SkippedSync => "The log does not sync its writes.",
    SnapshotIncomplete => "A snapshot lacks the keys that are attached to leases.",
    SnapshotOverNewerLog => "A snapshot replaces a log that is ahead of it.",
    StaleRead => "A leader serves reads without confirming that it still leads.",
    SyncCoversLater => "Entries that are written during a sync are reported as durable.",
    TrimAheadOfEngine => "The log is trimmed before the engine holds the entries durably.",
    TwoChangesAtOnce => "A second membership change is accepted before the first is applied.",
    UncheckedRead => "The log returns entries whose checksum does not match.",
    UnsettledStart => "A start does not rewrite data that a failed sync may have left unsynced.",
    VoteNotSynced => "A write without entries is reported as durable before it is synced.",
    WorkOvertaken => "An owner receives new work before older work in its queue.",
    YoungHistoryCompacted => "Automatic compaction removes history that must still be kept.",

    AlarmNotCleared => "A repaired member leaves its CORRUPT alarm raised.",
    CompactedHashCompared => "A false alarm: a hash is compared after a compaction changed it.",
    CopyUnverified => "A repair installs a copy without comparing its digest.",
    DowngradeEndsEarly => "A downgrade ends when one member has the target version.",
    FirstHashTrusted => "A check trusts the first hash instead of that of the majority.",
    HashBeforeApplied => "A false alarm: a member hashes before it has applied the leader's index.",
    HashesIgnored => "A check compares only revisions, and so misses a wrong value.",
    LearnerUnchecked => "A learner is promoted although the check has not confirmed its data.",
    OwnDigestCounted => "The repaired member counts for the majority that confirms its copy.",
    RepairFromMinority => "A repair takes the copy of a minority of the voters.",

    CheckpointAfterRenewal => "A lease is renewed while its checkpoint is on its way to the log.",
    ForwardOutlivesTerm => "A leader accepts a proposal that is bound to an earlier term.",
    ForwardTakenTwice => "A leader accepts both copies of a duplicated proposal.",
    ReproposedAfterSnapshot => "A proposal is retried although a snapshot may contain it.",
    ReproposedEarly => "A proposal is retried as soon as a new leader is known.",
    UnboundReproposed => "A proposal is retried although its leader does not bind it to a term.",

    FencedBatchRepeated => "A batch that the journal has stored is appended again at its new end.",
    HistoryUnchecked => "A member does not check its leader record against the journal.",
    ReadUnconfirmed => "A journal's leader serves reads without a write that confirms its term.",
    UnknownTakenAsDone => "An append with an unknown outcome counts as committed.",
    VisibleEntryApplied => "An entry is applied because the journal shows it, before its commit.",

    AdditionUnchecked => "A voter is added although too few voters are connected.",
    CheckpointUnverified => "A checkpoint is committed although the members have not confirmed it.",
    EmptiedMemberJoins => "A member that has lost its directory joins like a new one.",
    FormerMemberKeepsUrl => "A journal's member waits until its former ID has expired.",
    FoundingNotCompleted => "A bootstrap member continues with incomplete initial entries.",
    HeardMemberExpires => "A journal's leader removes members that respond to it.",
    LogCreatedFirst => "A new member creates its log before its engine.",
    OutdatedNoteIgnored => "A member starts although its log is noted as outdated.",
    StalledLeaderRenews => "A leader renews leases after a stall without asking a quorum.",
    StrangerTrusted => "A bootstrap member follows a leader whose member list it has not read.",
    TrimPassesReader => "The journal is trimmed although a member still reads those entries.",
    VoteLostByFounding => "A member bootstraps its cluster although it has voted in it.",

    ApiDropsEvents => "A watch stream sometimes drops a response with events.",
    ApiReadsLocally => "A linearizable range does not ask the leader.",
    ApiRenewsLocally => "A keep-alive is served without the leader.",
    ApiRepeatsWrite => "A proposed write fails with the error after which clients retry it.",

    EmptyMemberForced => "An empty member with `--force-new-cluster` bootstraps a cluster.",
    FenceForgotten => "A member forgets at a restart that it has found a successor timeline.",
    ForceRepeated => "`--force-new-cluster` acts at every start.",
    OtherTimelineRemoves => "A member accepts its removal from a peer on another timeline.",
    TimelineUnchecked => "A member accepts the messages of another timeline.",

    CoexistenceForgotten => "A restore fences a cluster that has seen it with a quorum.",
    QuorumSurvivesForce => "Members with a quorum keep serving next to a forced successor.",

    ConcurrentSaveForks => "A backup does not name the saves that have overlapped with it.",
    ForeignBackupContinued => "A cluster takes a backup that its ledger lacks for an ancestor.",
    SharedBackupPruned => "A cluster deletes the backups that another tip needs.",
    WallClockPrunes => "Retention relies on the wall clock alone.",
}

/// The discriminant of the active bug plus 1, or 0 if no bug is active.
#[cfg(feature = "planted")]
static PLANTED: AtomicU32 = AtomicU32::new(0);

impl PlantedBug {
    /// Switches this bug on for the whole process, and any previous one off. `None` switches all
    /// bugs off.
    #[cfg(feature = "planted")]
    pub fn plant(bug: Option<Self>) {
        PLANTED.store(bug.map_or(0, |bug| bug as u32 + 1), Ordering::Relaxed);
    }

    /// Returns whether this bug is switched on.
    #[cfg(feature = "planted")]
    #[must_use]
    pub fn is_planted(self) -> bool {
        PLANTED.load(Ordering::Relaxed) == self as u32 + 1
    }

    /// Always returns `false`, because no bug can be switched on without the `planted` feature.
    #[cfg(not(feature = "planted"))]
    #[inline]
    #[must_use]
    pub const fn is_planted(self) -> bool {
        false
    }
}
