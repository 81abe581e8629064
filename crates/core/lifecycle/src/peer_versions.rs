//! Decides how a member starts, based on whether its peers run etcd or etcdd, and in which
//! versions.
//!
//! A cluster is either mixed or etcdd-only. A member must choose the same mode as its peers when it
//! bootstraps, joins, or converts an etcd data directory to etcdd's format.

use alloc::borrow::ToOwned;
use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;
use core::fmt;

use proto::ApplyRule;
use state::{Member, Version};
use tracing::warn;
use transport::PeerProgram;
use units::NodeId;

use crate::facts::StartFlags;

/// The cluster version that etcd reports until its leader knows the versions of all members.
const UNDECIDED_VERSION: [u16; 3] = [3, 0, 0];

/// The oldest and the newest minor version of etcd that etcdd can share a cluster with.
const ETCD_VERSION_MIN: [u16; 2] = [3, 4];
const ETCD_VERSION_MAX: [u16; 2] = [3, 7];

/// Why this member cannot start alongside the other members.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum IncompatiblePeer {
    #[error("cannot find out which program the cluster runs: {peers}")]
    NoResponse { peers: String },
    #[error(
        "{mixed_peer}, but its cluster has no version yet; start this member again when all other \
         members have run"
    )]
    NoClusterVersion { mixed_peer: String },
    #[error(
        "{peer}: running beside etcd needs a build with the feature transport-etcd, the \
         transport grpc, and peer URLs without quic://"
    )]
    NeedsTransport { peer: String },
    #[error(
        "etcd 3.4 must start before a majority of the founders runs etcdd; remove that member, or \
         start it with etcdd and an empty data directory"
    )]
    LateEtcd34,
    #[error("{peer}: {}", supported_releases())]
    UnsupportedRelease { peer: String },
    #[error("{peer} with the cluster version {major}.{minor}: {}", supported_releases())]
    UnsupportedClusterVersion { peer: String, major: u16, minor: u16 },
    #[error("{}", outdated_etcd_error(*id, *release))]
    OutdatedEtcd { id: NodeId, release: [u16; 3] },
}

/// The state of the other members while an etcd data directory is converted.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ConversionPeers {
    /// The peers are stopped, or were converted while all members were stopped. The cluster becomes
    /// etcdd-only.
    Stopped,
    /// The peers run etcd, or etcdd in a mixed cluster. The member stays in that cluster.
    Running {
        /// Describes a peer that runs an outdated etcd, which does not check all permissions in
        /// transactions. If there is such a peer and authentication is enabled, the conversion
        /// fails.
        outdated: Option<String>,
    },
}

/// Another member, and the result of probing it.
#[derive(Clone, Debug)]
pub struct ProbedPeer {
    /// The member.
    pub member: Member,
    /// The result of the probe.
    pub outcome: ProbeOutcome,
}

/// The result of probing a member.
#[derive(Clone, Debug)]
pub enum ProbeOutcome {
    /// The peer runs this software, and reports this cluster version.
    Runs(PeerProgram, Option<[u16; 3]>),
    /// The peer runs etcdd on an etcd data directory, and waits for other members before converting
    /// it.
    Waiting,
    /// The peer runs etcdd, and is converting its data directory for an etcdd-only cluster.
    ConvertingToEtcddOnly,
    /// The peer runs etcdd, and has started converting its data directory for a mixed cluster.
    ConvertingToMixed,
    /// The peer does not accept a connection in time, has not started yet, or has lost its address
    /// to another cluster. The text says which.
    Absent(String),
    /// The peer accepts connections, but TLS or HTTP fails, or the response times out.
    Failed(String),
    /// The peer reports this version, and speaks etcd's peer protocol. This member's transport does
    /// not.
    NeedsEtcdProtocol(String),
    /// This member's transport lacks etcd's peer protocol, and nothing indicates that the peer
    /// needs it.
    NotProbed,
}

impl ProbedPeer {
    /// Returns whether the probe has failed to find out which software the peer runs.
    #[must_use]
    pub fn is_unknown(&self) -> bool {
        use ProbeOutcome::{Absent, ConvertingToEtcddOnly, ConvertingToMixed, Failed, Waiting};
        matches!(
            self.outcome,
            Waiting | ConvertingToEtcddOnly | ConvertingToMixed | Absent(_) | Failed(_)
        )
    }

    fn software(&self) -> Option<PeerProgram> {
        match self.outcome {
            ProbeOutcome::Runs(software, _) => Some(software),
            _ => None,
        }
    }

    /// Returns whether the peer runs etcd, or etcdd in a mixed cluster.
    #[must_use]
    pub fn is_in_mixed_cluster(&self) -> bool {
        match self.outcome {
            ProbeOutcome::Runs(PeerProgram::Etcd(_), _) | ProbeOutcome::NeedsEtcdProtocol(_) => {
                true
            }
            ProbeOutcome::Runs(PeerProgram::Etcdd(status), _) => status.mixed_version.is_some(),
            _ => false,
        }
    }

    /// Returns whether the peer has started converting for a mixed cluster, and is not running yet.
    pub(crate) fn is_converting_to_mixed(&self) -> bool {
        matches!(self.outcome, ProbeOutcome::ConvertingToMixed)
    }

    /// Returns the peer's release, if it runs an etcd that does not check all permissions.
    pub(crate) fn outdated_release(&self) -> Option<[u16; 3]> {
        let PeerProgram::Etcd(release) = self.software()? else { return None };
        (!ApplyRule::PermissionsInTransactions.is_in(release)).then_some(release)
    }

    /// Returns whether the peer runs etcdd in an etcdd-only cluster, and so would apply etcd's
    /// entries by different rules.
    pub(crate) fn is_etcdd_only(&self) -> bool {
        match self.software() {
            None | Some(PeerProgram::Etcd(_)) => false,
            Some(PeerProgram::Etcdd(status)) => !status.suits_mixed_cluster(),
            Some(_) => true,
        }
    }

    /// Returns the cluster version, if the peer reports one and the cluster is mixed.
    fn mixed_cluster_version(&self) -> Option<[u16; 3]> {
        match self.outcome {
            ProbeOutcome::Runs(PeerProgram::Etcd(_), version) => {
                version.filter(|reported| *reported > UNDECIDED_VERSION)
            }
            ProbeOutcome::Runs(PeerProgram::Etcdd(status), _) => status.mixed_version,
            _ => None,
        }
    }
}

impl fmt::Display for ProbedPeer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { member, outcome } = self;
        write!(f, "member {} at {} {outcome}", NodeId(member.id), member.peer_urls.join(","))
    }
}

impl fmt::Display for ProbeOutcome {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Runs(software, _) => write!(f, "runs {software}"),
            Self::Waiting => f.write_str("runs etcdd, and waits before its conversion"),
            Self::ConvertingToEtcddOnly => {
                f.write_str("runs etcdd, and converts for an etcdd-only cluster")
            }
            Self::ConvertingToMixed => f.write_str("has begun its conversion for a mixed cluster"),
            Self::Absent(reason) => write!(f, "does not answer ({reason})"),
            Self::Failed(reason) => write!(f, "cannot be probed ({reason})"),
            Self::NeedsEtcdProtocol(version) => {
                write!(f, "runs etcd {version}, or etcdd beside it")
            }
            Self::NotProbed => f.write_str("was not probed"),
        }
    }
}

/// Decides how a member bootstraps a cluster with these peers. Returns the cluster version for a
/// mixed cluster, or `None` if no peer is known to run etcd.
pub(crate) fn decide_bootstrap(peers: &[ProbedPeer]) -> Result<Option<Version>, IncompatiblePeer> {
    if !peers.iter().any(ProbedPeer::is_in_mixed_cluster) {
        return Ok(None);
    }
    check_supported(peers)?;
    // The cluster version will be the lowest version of its members.
    let version_of = |peer: &ProbedPeer| match peer.software()? {
        PeerProgram::Etcd(release) => peer.mixed_cluster_version().or(Some(release)),
        _ => peer.mixed_cluster_version(),
    };
    let lowest = peers.iter().filter_map(version_of).min();
    Ok(lowest.map(|[major, minor, _]| Version { major, minor, patch: 0 }))
}

/// Decides how a member with an empty data directory joins these peers. Returns the cluster version
/// if their cluster is mixed, or `None` if it is etcdd-only.
pub(crate) fn decide_join(peers: &[ProbedPeer]) -> Result<Option<Version>, IncompatiblePeer> {
    if !peers.is_empty() && peers.iter().all(ProbedPeer::is_unknown) {
        return Err(IncompatiblePeer::NoResponse { peers: describe(peers) });
    }
    let Some(mixed_peer) = peers.iter().find(|peer| peer.is_in_mixed_cluster()) else {
        return Ok(None);
    };
    check_supported(peers)?;
    match peers.iter().filter_map(ProbedPeer::mixed_cluster_version).max() {
        Some([major, minor, _]) => Ok(Some(Version { major, minor, patch: 0 })),
        None => Err(IncompatiblePeer::NoClusterVersion { mixed_peer: mixed_peer.to_string() }),
    }
}

/// Decides how to convert an etcd data directory, given the state of the peers. Returns `None` if
/// the member must probe again, because a missing response does not prove that etcd has stopped.
pub(crate) fn decide_conversion(
    peers: &[ProbedPeer],
    flags: StartFlags,
) -> Result<Option<ConversionPeers>, IncompatiblePeer> {
    // With `--force-new-cluster`, the member removes its peers, so their software and their
    // failures do not matter.
    if flags.force_new {
        return Ok(Some(ConversionPeers::Stopped));
    }
    let is_converting =
        |peer: &&ProbedPeer| matches!(peer.outcome, ProbeOutcome::ConvertingToEtcddOnly);
    if let Some(etcdd_only) = peers.iter().find(|peer| peer.is_etcdd_only() || is_converting(peer))
    {
        if let Some(mixed_peer) = peers.iter().find(|peer| peer.is_in_mixed_cluster()) {
            warn!(
                "peer" = %mixed_peer,
                "reason" = %etcdd_only,
                "converting for an etcdd-only cluster; this member does not connect to etcd"
            );
        }
        return Ok(Some(ConversionPeers::Stopped));
    }
    if peers.iter().any(|peer| peer.software().is_some() || peer.is_in_mixed_cluster()) {
        check_supported(peers)?;
        let outdated_peer = peers.iter().find(|peer| peer.outdated_release().is_some());
        let outdated_peer = outdated_peer.filter(|_| !flags.allows_outdated_etcd);
        return Ok(Some(ConversionPeers::Running {
            outdated: outdated_peer.map(ToString::to_string),
        }));
    }
    // Wait for a peer that is converting for a mixed cluster. Choosing an etcdd-only cluster now
    // would exclude that peer. Choosing a mixed cluster would be premature, because the peer's
    // conversion can still be rejected. Waiting cannot deadlock, because the peer has already
    // decided.
    if peers.iter().any(ProbedPeer::is_converting_to_mixed) {
        return Ok(None);
    }
    // Without etcd's peer protocol, only the etcdd-only conversion is possible.
    let cannot_probe = peers.iter().any(|peer| matches!(peer.outcome, ProbeOutcome::NotProbed));
    // Convert once a majority of the voters, including this member, is waiting in etcdd. From then
    // on, etcd can commit nothing more. Converting earlier would gain nothing, because an
    // etcdd-only cluster needs the same majority to serve.
    let voters = || peers.iter().filter(|peer| !peer.member.is_learner);
    let waiting_count =
        1 + voters().filter(|peer| matches!(peer.outcome, ProbeOutcome::Waiting)).count();
    Ok((cannot_probe || 2 * waiting_count > 1 + voters().count())
        .then_some(ConversionPeers::Stopped))
}

/// Preserves the status of peers that were converting for a mixed cluster in the `earlier` probe,
/// and that do not respond now. Such a peer is unreachable between its conversion and its start.
pub(crate) fn keep_converting_status(peers: &mut [ProbedPeer], earlier: &[ProbedPeer]) {
    for peer in peers {
        let id = peer.member.id;
        let was_converting = earlier
            .iter()
            .any(|previous| previous.member.id == id && previous.is_converting_to_mixed());
        if was_converting
            && matches!(peer.outcome, ProbeOutcome::Absent(_) | ProbeOutcome::Failed(_))
        {
            peer.outcome = ProbeOutcome::ConvertingToMixed;
        }
    }
}

/// Returns the error message for a member that must not serve alongside this etcd release.
pub(crate) fn outdated_etcd_error(id: NodeId, release: [u16; 3]) -> String {
    let rule = ApplyRule::PermissionsInTransactions;
    let upgrade = match rule.first_release(release) {
        Some(first) => format!("upgrade it to {} or later", PeerProgram::Etcd(first)),
        None => "upgrade it".to_owned(),
    };
    format!(
        "authentication is enabled, and member {id} runs {}, which {rule}, so the data of the \
         members could differ: {upgrade}, or set --unsafe-allow-outdated-etcd",
        PeerProgram::Etcd(release)
    )
}

fn supported_releases() -> String {
    let dotted = |[major, minor]: [u16; 2]| format!("{major}.{minor}");
    format!(
        "etcdd can run only beside etcd {} to {}",
        dotted(ETCD_VERSION_MIN),
        dotted(ETCD_VERSION_MAX)
    )
}

/// Checks that this member is compatible with the members of a mixed cluster.
fn check_supported(peers: &[ProbedPeer]) -> Result<(), IncompatiblePeer> {
    let is_supported = |[major, minor, _]: [u16; 3]| {
        (ETCD_VERSION_MIN..=ETCD_VERSION_MAX).contains(&[major, minor])
    };
    for peer in peers {
        let has_quic = peer.member.peer_urls.iter().any(|url| url.starts_with("quic://"));
        if has_quic || matches!(peer.outcome, ProbeOutcome::NeedsEtcdProtocol(_)) {
            return Err(IncompatiblePeer::NeedsTransport { peer: peer.to_string() });
        }
        if matches!(peer.software(), Some(PeerProgram::Etcd(release)) if !is_supported(release)) {
            return Err(IncompatiblePeer::UnsupportedRelease { peer: peer.to_string() });
        }
    }
    // Take the highest cluster version, because a lagging member reports an older one.
    let versions = peers.iter().filter_map(|peer| Some((peer.mixed_cluster_version()?, peer)));
    match versions.max_by_key(|(version, _)| *version) {
        Some((version @ [major, minor, _], peer)) if !is_supported(version) => {
            Err(IncompatiblePeer::UnsupportedClusterVersion {
                peer: peer.to_string(),
                major,
                minor,
            })
        }
        _ => Ok(()),
    }
}

/// Describes the peers and their probe results in one line.
pub(crate) fn describe(peers: &[ProbedPeer]) -> String {
    peers.iter().map(ToString::to_string).collect::<Vec<_>>().join("; ")
}

#[cfg(test)]
mod tests;
