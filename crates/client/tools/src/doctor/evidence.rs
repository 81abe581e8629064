//! What is known about a cluster. An error says why a fact is unknown.

use std::collections::BTreeMap;

use proto::autopilotpb::{BackupProblem, TimelineStatus};
use recovery::Timeline;

use super::cluster_sample::{ClusterSample, MemberId, SampledMember};
use crate::QueryError;

/// Settings by the names of their flags, without dashes in front.
pub(super) type Flags = BTreeMap<String, String>;

pub(super) struct Evidence {
    pub(super) before: ClusterSample,
    /// The same members, an interval later.
    pub(super) latest: ClusterSample,
    /// Whether a linearizable read has reached a quorum.
    pub(super) linearizable_read: Result<(), QueryError>,
    /// The hashes of the voters and replicas that are up.
    pub(super) hashes: Vec<(MemberId, Result<KvHash, QueryError>)>,
    /// The command lines of the members that show them.
    pub(super) flags: BTreeMap<MemberId, Flags>,
    pub(super) has_auth: Result<bool, QueryError>,
    /// The version of etcd for which the cluster is open.
    pub(super) open_for_etcd: Result<Option<String>, QueryError>,
    /// What `upgrade finish` would enable. Empty if it would be refused.
    pub(super) pending_features: Result<Vec<String>, QueryError>,
    /// The IDs of the drained members.
    pub(super) drained: Result<Vec<u64>, QueryError>,
    /// The largest first.
    pub(super) prefixes: Result<Vec<PrefixSize>, QueryError>,
    /// The bytes of all current keys and values, without their history.
    pub(super) live_bytes: Option<u64>,
    /// The cluster's timeline. It is only read to be compared with that of a backup.
    pub(super) timeline: Result<Timeline, QueryError>,
    /// What the members' backup schedules need an operator for.
    pub(super) backup_problems: Vec<(MemberId, Result<Vec<BackupProblem>, QueryError>)>,
    /// The timelines that each member with a conflict knows, beginning with its own.
    pub(super) timelines: BTreeMap<MemberId, Result<Vec<TimelineStatus>, QueryError>>,
    /// The requests a second of each client, the busiest first. An empty name stands for the rest.
    pub(super) client_rates: Result<Vec<(String, f64)>, QueryError>,
    pub(super) certificates: Vec<CertificateSource>,
}

/// A hash, and the part of the history that it covers.
#[derive(Clone, Copy)]
pub(super) struct KvHash {
    pub(super) compacted: i64,
    pub(super) revision: i64,
    pub(super) hash: u32,
}

pub(super) struct PrefixSize {
    /// With Go's escapes.
    pub(super) prefix: String,
    pub(super) keys: u64,
    pub(super) bytes: u64,
    pub(super) is_estimated: bool,
}

/// The certificates at a URL or in a file.
pub(super) struct CertificateSource {
    pub(super) location: String,
    /// `None` for a file of this client.
    pub(super) member: Option<MemberId>,
    /// Whether this is the file of the authorities that this client trusts.
    pub(super) is_ca_file: bool,
    /// The common name of each one, and its last valid time in milliseconds since 1970.
    pub(super) expiries: Result<Vec<(String, i64)>, QueryError>,
}

impl Evidence {
    /// The time between the two surveys.
    pub(super) fn elapsed_s(&self) -> f64 {
        (self.latest.time_ms - self.before.time_ms).max(1) as f64 / 1e3
    }

    /// For how long the process of a member has run, by its own clock.
    pub(super) fn uptime_s(&self, member: &SampledMember) -> Option<f64> {
        let start_s = member.metrics.as_ref()?.value("process_start_time_seconds")?;
        let ahead_ms = member.clock_ms.as_ref().map_or(0, |ahead| *ahead.start());
        Some(((self.latest.time_ms + ahead_ms) as f64 / 1e3 - start_s).max(0.0))
    }

    /// The value of a flag that a member is known to have. etcdd publishes its shared settings.
    /// Of etcd, only the command line and the quota are known.
    pub(super) fn setting(&self, member: &SampledMember, name: &str) -> Option<String> {
        if let Some(value) = member.metrics.as_ref().and_then(|metrics| metrics.setting(name)) {
            return Some(value.to_owned());
        }
        if name == "quota-backend-bytes" {
            return member.status.as_ref()?.quota_bytes.map(|quota| quota.to_string());
        }
        self.flags.get(&member.id)?.get(name).cloned()
    }
}

/// Reads a command line. A flag without a value is `true`.
pub(super) fn parse_flags(arguments: &[&str]) -> Flags {
    let mut flags = Flags::new();
    for (index, argument) in arguments.iter().enumerate().filter(|(_, one)| one.starts_with('-')) {
        let flag = argument.trim_start_matches('-');
        let next = arguments.get(index + 1).copied().filter(|next| !next.starts_with('-'));
        let (name, value) = flag.split_once('=').unwrap_or((flag, next.unwrap_or("true")));
        flags.insert(name.to_owned(), value.to_owned());
    }
    flags
}
