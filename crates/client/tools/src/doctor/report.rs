//! The report of `etcdctl doctor`: its findings, and the list of checks that produce them.

use std::fmt;

use serde::{Serialize, Serializer};

use super::cluster_sample::{ClusterSample, SampledMember};

/// The result of [`examine`](super::examine()).
#[derive(Clone, Debug, Default, Serialize)]
#[non_exhaustive]
pub struct DoctorReport {
    /// The problems and notable conditions, most severe first.
    pub findings: Vec<Finding>,
    /// Informational lines that a healthy cluster has too, such as its largest prefixes.
    pub facts: Vec<String>,
    /// The checks that were skipped because their evidence is unavailable.
    pub unchecked: Vec<Unchecked>,
    /// The latest sample of the members' state. `None` if the members cannot be listed, because
    /// logging in needs a quorum.
    pub survey: Option<ClusterSample>,
}

/// A problem or notable condition. Its strings include names and error messages as the members sent
/// them.
#[derive(Clone, Debug, Eq, PartialEq, Serialize)]
#[non_exhaustive]
pub struct Finding {
    /// The check that produced this finding.
    pub id: Check,
    /// How urgent the finding is.
    pub severity: Severity,
    /// What was found.
    pub summary: String,
    /// The [labels](SampledMember::label) of the affected members. Empty for the whole cluster.
    pub members: Vec<String>,
    /// The observations that support the finding.
    pub evidence: Vec<String>,
    /// What to do.
    pub advice: String,
    /// The suggested command. Words in capitals are placeholders, and `...` stands for the member's
    /// other flags.
    pub command: String,
}

/// How urgent a finding is. More urgent values sort first.
#[derive(Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd)]
pub enum Severity {
    /// Requests fail, data is in danger, or a voter is lost.
    Critical,
    /// The cluster works, but needs action.
    Warning,
    /// No action is needed.
    Info,
}

/// A check that was skipped because its evidence is unavailable.
#[derive(Clone, Debug, Eq, PartialEq, Serialize)]
#[non_exhaustive]
pub struct Unchecked {
    /// What was not checked, such as `the hash of m1`.
    pub check: String,
    /// Why the check was skipped.
    pub why: String,
}

macro_rules! checks {
    ($($(#[$doc:meta])* $variant:ident $id:literal,)*) => {
        /// A kind of finding. It is displayed and serialized as its ID, which is stable across
        /// releases.
        #[derive(Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd)]
        #[non_exhaustive]
        pub enum Check {
            $($(#[$doc])* $variant,)*
        }

        impl Check {
            /// All checks.
            pub const ALL: &[Self] = &[$(Self::$variant,)*];

            /// Returns the ID, such as `member-down`.
            pub fn id(self) -> &'static str {
                match self {
                    $(Self::$variant => $id,)*
                }
            }
        }
    };
}

checks! {
    /// The cluster cannot commit.
    QuorumLost "quorum-lost",
    /// A member does not respond.
    MemberDown "member-down",
    /// A member responds, but is partitioned from the leader.
    MemberIsolated "member-isolated",
    /// A member's applied index lags far behind the commit index.
    MemberBehind "member-behind",
    /// A member was added, but has never joined.
    MemberUnstarted "member-unstarted",
    /// One more voter failure would stop the cluster.
    NoFaultTolerance "no-fault-tolerance",
    /// The number of voters is even.
    EvenVoters "even-voters",
    /// A learner has not been promoted for a long time.
    LearnerForLong "learner-for-long",
    /// The leader changes often.
    LeaderChanges "leader-changes",
    /// A disk's fsyncs are too slow for the heartbeat interval.
    SlowSyncs "slow-syncs",
    /// The round trips between members are too slow for the heartbeat interval.
    SlowRoundTrips "slow-round-trips",
    /// The members' clocks differ.
    ClockSkew "clock-skew",
    /// The members run different versions.
    VersionsDiffer "versions-differ",
    /// A setting that should be equal on all members differs.
    SettingsDiffer "settings-differ",
    /// The members' keyspace hashes differ.
    HashesDiffer "hashes-differ",
    /// The CORRUPT alarm is active.
    AlarmCorrupt "alarm-corrupt",
    /// The NOSPACE alarm is active.
    AlarmNospace "alarm-nospace",
    /// A database is near its quota, or will reach it soon.
    QuotaFilling "quota-filling",
    /// A disk is nearly full, or will be full soon.
    DiskFilling "disk-filling",
    /// The history is not compacted.
    HistoryUncompacted "history-uncompacted",
    /// A prefix is large.
    LargePrefix "large-prefix",
    /// One client sends most of a high load.
    DominantClient "dominant-client",
    /// A certificate expires soon, or has expired.
    CertificateExpiry "certificate-expiry",
    /// Authentication is disabled.
    AuthDisabled "auth-disabled",
    /// Members connect to each other without TLS.
    PeersWithoutTls "peers-without-tls",
    /// The backup target has no readable backup.
    BackupMissing "backup-missing",
    /// The newest backup is old.
    BackupOld "backup-old",
    /// The migration from etcd is not finished, so etcd members can still join the cluster.
    MigrationUnfinished "migration-unfinished",
    /// The database of the journal is unreachable, full or read-only, or has another fault.
    JournalFault "journal-fault",
    /// A cluster that uses a journal has no leader, although no member reports a fault.
    NoLeader "no-leader",
    /// The journal's database is slow, or another client's long transaction will slow it down.
    JournalSlow "journal-slow",
    /// A member votes, but serves no client.
    MemberOutOfService "member-out-of-service",
    /// A prefix quota, a per-user rate limit or the memory limit has rejected requests.
    RequestsRefused "requests-refused",
    /// All members support features that the cluster has not enabled yet.
    UpgradeUnfinished "upgrade-unfinished",
    /// An operator has moved the clients and the leadership away from a member.
    MemberDrained "member-drained",
    /// A member runs, but some of its peers cannot dial it.
    OneWayLink "one-way-link",
    /// The members are on different timelines, which means that their histories forked at a restore
    /// or a forced start.
    SplitBrain "split-brain",
    /// A file of the newest backup chain was missing or damaged.
    BackupBroken "backup-broken",
    /// New backups would be unencrypted in an encrypted target, or encrypted to a leaked key.
    BackupRefused "backup-refused",
    /// The backup target has several live tips.
    BackupSecondWriter "backup-second-writer",
    /// Expired backups are not deleted.
    BackupRetention "backup-retention",
    /// A member runs with `--force-new-cluster`.
    ForceFlagSet "force-flag-set",
    /// A member has dropped audit log records.
    AuditDropped "audit-dropped",
    /// A cluster with an autopilot has no scheduled backups.
    BackupUnscheduled "backup-unscheduled",
    /// A standby has not been up to date for a while.
    StandbyLagging "standby-lagging",
    /// The members still trust the CAs of a lost site.
    CaKeysLost "ca-keys-lost",
}

impl DoctorReport {
    /// Returns whether any finding is critical or a warning.
    pub fn needs_action(&self) -> bool {
        self.findings.iter().any(|finding| finding.severity != Severity::Info)
    }

    /// Records that `check` was skipped, and why.
    pub(super) fn skip(&mut self, check: impl Into<String>, reason: impl ToString) {
        self.unchecked.push(Unchecked { check: check.into(), why: reason.to_string() });
    }
}

impl Finding {
    pub(super) fn new(id: Check, severity: Severity, summary: impl Into<String>) -> Self {
        let members = Vec::new();
        let evidence = Vec::new();
        let advice = String::new();
        let command = String::new();
        Self { id, severity, summary: summary.into(), members, evidence, advice, command }
    }

    pub(super) fn with_members<'a>(
        mut self,
        members: impl IntoIterator<Item = &'a SampledMember>,
    ) -> Self {
        self.members.extend(members.into_iter().map(SampledMember::label));
        self
    }

    pub(super) fn with_evidence(mut self, evidence: impl IntoIterator<Item = String>) -> Self {
        self.evidence.extend(evidence);
        self
    }

    pub(super) fn with_advice(self, advice: impl Into<String>, command: impl Into<String>) -> Self {
        Self { advice: advice.into(), command: command.into(), ..self }
    }
}

impl fmt::Display for Check {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.id())
    }
}

impl fmt::Display for Severity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Critical => "critical",
            Self::Warning => "warning",
            Self::Info => "info",
        })
    }
}

impl fmt::Display for Unchecked {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", self.check, self.why)
    }
}

impl Serialize for Check {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(self)
    }
}

impl Serialize for Severity {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(self)
    }
}
