//! The data that `etcdctl doctor` collects about a cluster before it evaluates any rule.
//!
//! Where a field is a `Result`, the error explains why that data could not be collected.

use std::collections::BTreeMap;

use proto::autopilotpb::{BackupProblem, TimelineStatus};
use proto::limitspb::PrefixQuota;
use recovery::Timeline;

use super::cluster_sample::{ClusterSample, MemberId, SampledMember};
use crate::QueryError;

/// Flag values by flag name, without the leading dashes.
pub(super) type Flags = BTreeMap<String, String>;

/// The input of the rules.
pub(super) struct Evidence {
    /// The first sample of the members.
    pub(super) first_sample: ClusterSample,
    /// The second sample of the same members, taken one interval later.
    pub(super) latest: ClusterSample,
    /// The result of a linearizable read, which succeeds only with a quorum.
    pub(super) linearizable_read: Result<(), QueryError>,
    /// The `HashKV` results of the voters and read replicas that are up.
    pub(super) hashes: Vec<(MemberId, Result<KvHash, QueryError>)>,
    /// The command-line flags of the members that expose them.
    pub(super) flags: BTreeMap<MemberId, Flags>,
    pub(super) auth_enabled: Result<bool, QueryError>,
    /// The etcd version that may still join, if this is a mixed cluster.
    pub(super) joinable_etcd_version: Result<Option<String>, QueryError>,
    /// The features that `upgrade finish` would enable. Empty if that command would be refused.
    pub(super) pending_features: Result<Vec<String>, QueryError>,
    /// The IDs of the drained members, whose clients and leadership an operator has moved away.
    pub(super) drained: Result<Vec<u64>, QueryError>,
    /// The prefix quotas with their usage. They are read only if one has rejected a write.
    pub(super) quotas: Result<Vec<PrefixQuota>, QueryError>,
    /// The sizes of the top-level key prefixes, largest first.
    pub(super) prefixes: Result<Vec<PrefixSize>, QueryError>,
    /// The total size of all current keys and values, excluding older revisions.
    pub(super) live_bytes: Option<u64>,
    /// The cluster's timeline, which identifies its history since the last bootstrap, restore or
    /// forced start. It is read only for comparison with a backup's timeline.
    pub(super) timeline: Result<Timeline, QueryError>,
    /// The problems with each member's scheduled backups that need an operator.
    pub(super) backup_problems: Vec<(MemberId, Result<Vec<BackupProblem>, QueryError>)>,
    /// For each member involved in a timeline conflict, the timelines that the member knows of. Its
    /// own timeline comes first.
    pub(super) timelines: BTreeMap<MemberId, Result<Vec<TimelineStatus>, QueryError>>,
    /// Requests per second for each client, busiest first. An entry with an empty name is the total
    /// of the clients that are not listed.
    pub(super) client_rates: Result<Vec<(String, f64)>, QueryError>,
    pub(super) certificates: Vec<CertificateSource>,
}

/// A `HashKV` result, with the revision range that it covers.
#[derive(Clone, Copy)]
pub(super) struct KvHash {
    pub(super) compacted: i64,
    pub(super) revision: i64,
    pub(super) hash: u32,
}

pub(super) struct PrefixSize {
    /// The prefix, escaped like a Go string.
    pub(super) prefix: String,
    pub(super) keys: u64,
    pub(super) bytes: u64,
    pub(super) is_estimated: bool,
}

/// The certificates that a URL presents or a file contains.
pub(super) struct CertificateSource {
    pub(super) location: String,
    /// The member that serves the URL, or `None` for one of this client's files.
    pub(super) member: Option<MemberId>,
    /// Whether this is the client's trusted CA file.
    pub(super) is_ca_file: bool,
    /// The common name and expiry time of each certificate, in milliseconds since the Unix epoch.
    pub(super) expiries: Result<Vec<(String, i64)>, QueryError>,
}

impl Evidence {
    /// Returns the time between the two samples.
    pub(super) fn elapsed_s(&self) -> f64 {
        (self.latest.time_ms - self.first_sample.time_ms).max(1) as f64 / 1e3
    }

    /// Returns the uptime of a member's process, measured on the member's own clock.
    pub(super) fn uptime_s(&self, member: &SampledMember) -> Option<f64> {
        let start_s = member.metrics.as_ref()?.value("process_start_time_seconds")?;
        let ahead_ms = member.clock_offset_ms.as_ref().map_or(0, |ahead| *ahead.start());
        Some(((self.latest.time_ms + ahead_ms) as f64 / 1e3 - start_s).max(0.0))
    }

    /// Returns the value of a member's flag, if it is known. etcdd publishes the settings that
    /// should be equal on all members as metrics. For etcd, only the command line and the quota are
    /// visible.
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

/// Parses command-line arguments into flags. A flag without a value is set to `true`.
pub(super) fn parse_flags(arguments: &[&str]) -> Flags {
    let mut flags = Flags::new();
    for (index, argument) in arguments.iter().enumerate().filter(|(_, word)| word.starts_with('-'))
    {
        let flag = argument.trim_start_matches('-');
        let next = arguments.get(index + 1).copied().filter(|next| !next.starts_with('-'));
        let (name, value) = flag.split_once('=').unwrap_or((flag, next.unwrap_or("true")));
        flags.insert(name.to_owned(), value.to_owned());
    }
    flags
}
