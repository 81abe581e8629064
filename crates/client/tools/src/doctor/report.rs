//! The result of an examination.

use std::fmt;

use serde::{Serialize, Serializer};

use super::cluster_sample::{ClusterSample, SampledMember};

/// The result of an examination.
#[derive(Clone, Debug, Default, Serialize)]
#[non_exhaustive]
pub struct DoctorReport {
    /// What is wrong or remarkable, the most severe first.
    pub findings: Vec<Finding>,
    /// Sentences that also describe a healthy cluster, such as its largest prefixes.
    pub facts: Vec<String>,
    /// The checks that lack their evidence.
    pub unchecked: Vec<Unchecked>,
    /// The members. `None` if they cannot be listed, because the login needs a quorum.
    pub survey: Option<ClusterSample>,
}

/// Something that is wrong or remarkable. Its texts contain names and errors from the members.
#[derive(Clone, Debug, Eq, PartialEq, Serialize)]
#[non_exhaustive]
pub struct Finding {
    /// The check that has found it.
    pub id: Check,
    /// How urgent it is.
    pub severity: Severity,
    /// What was found.
    pub summary: String,
    /// The [labels](SampledMember::label) of the members that it concerns; none for the whole cluster.
    pub members: Vec<String>,
    /// The observations from which it follows.
    pub evidence: Vec<String>,
    /// What to do.
    pub advice: String,
    /// The command for that. Words in capitals are placeholders, and `...` stands for the member's
    /// other flags.
    pub command: String,
}

/// How urgent a finding is. The most urgent is the lowest.
#[derive(Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd)]
pub enum Severity {
    /// Requests fail, data is in danger, or a voter is lost.
    Critical,
    /// The cluster works, but needs action.
    Warning,
    /// No action is needed.
    Info,
}

/// A check that lacks its evidence.
#[derive(Clone, Debug, Eq, PartialEq, Serialize)]
#[non_exhaustive]
pub struct Unchecked {
    /// What was not checked, such as `the hash of m1`.
    pub check: String,
    /// The reason.
    pub why: String,
}

macro_rules! checks {
    ($($(#[$doc:meta])* $variant:ident $id:literal,)*) => {
        /// A kind of finding. It is shown and serialized as its ID, which never changes.
        #[derive(Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd)]
        #[non_exhaustive]
        pub enum Check {
            $($(#[$doc])* $variant,)*
        }

        impl Check {
            /// All checks.
            pub const ALL: &[Self] = &[$(Self::$variant,)*];

            /// The ID, such as `member-down`.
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
    /// A member does not answer.
    MemberDown "member-down",
    /// A member answers, but is cut off from the leader.
    MemberIsolated "member-isolated",
    /// A member has not applied many committed entries.
    MemberBehind "member-behind",
    /// A member was added, and has never joined.
    MemberUnstarted "member-unstarted",
    /// The next failure of a voter stops the cluster.
    NoFaultTolerance "no-fault-tolerance",
    /// The number of voters is even.
    EvenVoters "even-voters",
    /// A learner has not been promoted for a long time.
    LearnerForLong "learner-for-long",
    /// The leader changes often.
    LeaderChanges "leader-changes",
    /// A disk is too slow for the timers.
    SlowSyncs "slow-syncs",
    /// The network is too slow for the timers.
    SlowRoundTrips "slow-round-trips",
    /// The clocks of members differ.
    ClockSkew "clock-skew",
    /// The versions of members differ.
    VersionsDiffer "versions-differ",
    /// A setting differs that should be equal on all members.
    SettingsDiffer "settings-differ",
    /// The keys of members differ.
    HashesDiffer "hashes-differ",
    /// The alarm CORRUPT is active.
    AlarmCorrupt "alarm-corrupt",
    /// The alarm NOSPACE is active.
    AlarmNospace "alarm-nospace",
    /// A database is near its quota, or reaches it soon.
    QuotaFilling "quota-filling",
    /// A disk is nearly full, or is full soon.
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
    /// The target has no readable backup.
    BackupMissing "backup-missing",
    /// The newest backup is old.
    BackupOld "backup-old",
    /// The cluster is still open for etcd.
    MigrationUnfinished "migration-unfinished",
    /// The journal's database cannot be reached, is full or read-only, or has another fault.
    JournalFault "journal-fault",
    /// No member of a journal leads, although none reports a fault.
    NoLeader "no-leader",
    /// The journal's database is slow, or another client of it is about to make it so.
    JournalSlow "journal-slow",
    /// A member votes, but serves no client.
    MemberOutOfService "member-out-of-service",
    /// A quota, the limit of a user or the memory limit has refused requests.
    RequestsRefused "requests-refused",
    /// All members support more than the cluster uses.
    UpgradeUnfinished "upgrade-unfinished",
    /// An operator has moved the clients and the leadership away from a member.
    MemberDrained "member-drained",
    /// A member runs, but some of its peers cannot dial it.
    OneWayLink "one-way-link",
    /// Members are on different timelines.
    SplitBrain "split-brain",
    /// A file of the newest backup chain was missing or damaged.
    BackupBroken "backup-broken",
    /// The backup target has another cluster's backups, and refuses this one.
    BackupRefused "backup-refused",
    /// Two clusters save to one backup target.
    BackupSecondWriter "backup-second-writer",
    /// Expired backups are not deleted.
    BackupRetention "backup-retention",
    /// A member runs with `--force-new-cluster`.
    ForceFlagSet "force-flag-set",
    /// A member has dropped records of its audit log.
    AuditDropped "audit-dropped",
}

impl DoctorReport {
    /// Whether a finding is critical or a warning.
    pub fn needs_action(&self) -> bool {
        self.findings.iter().any(|finding| finding.severity != Severity::Info)
    }

    pub(super) fn skip(&mut self, check: impl Into<String>, why: impl ToString) {
        self.unchecked.push(Unchecked { check: check.into(), why: why.to_string() });
    }
}

impl Finding {
    pub(super) fn new(id: Check, severity: Severity, summary: impl Into<String>) -> Self {
        let (members, evidence) = (Vec::new(), Vec::new());
        let (advice, command) = (String::new(), String::new());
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
