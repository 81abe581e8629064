//! The types that a transport needs in a mixed cluster.

use core::fmt;

use units::Index;

/// The prefix that marks the header of a snapshot in etcd's format. The rest of the header is a
/// `raftpb.Message`, and the content is an etcd database file without a checksum. No frame starts
/// with these bytes.
pub const ETCD_SNAPSHOT: &[u8] = b"\0etcd";

/// A member's mixed-cluster status, which determines whether its peers may run etcd. The default
/// describes an etcdd-only cluster at command level 0.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct MixedStatus {
    /// In a mixed cluster, the `[major, minor, patch]` version that the member reports to etcd.
    /// `None` in an etcdd-only cluster.
    pub mixed_version: Option<[u16; 3]>,
    /// The command level that the member has applied. This cluster-wide version number determines
    /// which commands may appear in the Raft log.
    pub level: u16,
    /// Whether that level includes the commands that switch a cluster between mixed and etcdd-only.
    pub can_reopen: bool,
    /// Entries up to this index must not be sent to etcd, for example because they date from before
    /// the cluster became mixed. A peer that lacks them needs a snapshot.
    pub floor: Index,
}

impl MixedStatus {
    /// Returns whether a member with this status is compatible with a mixed cluster, so that log
    /// entries may be exchanged with it.
    ///
    /// A member is compatible if it considers the cluster mixed. It is also compatible if
    /// `can_reopen` is set, because it then became etcdd-only by applying an entry of the shared
    /// log. Any other member would apply etcd's entries differently from the rest of the cluster.
    #[must_use]
    pub fn suits_mixed_cluster(self) -> bool {
        self.mixed_version.is_some() || self.can_reopen
    }
}

/// The server implementation and version that a peer runs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum PeerProgram {
    /// etcd, with its `[major, minor, patch]` version.
    Etcd([u16; 3]),
    /// An etcdd release that supports mixed clusters, with the peer's status.
    Etcdd(MixedStatus),
    /// An etcdd release or build without support for mixed clusters.
    EtcddWithoutMixedMode,
}

impl fmt::Display for PeerProgram {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Etcd([major, minor, patch]) => write!(f, "etcd {major}.{minor}.{patch}"),
            Self::Etcdd(MixedStatus { mixed_version: Some([major, minor, _]), .. }) => {
                write!(f, "etcdd in a mixed cluster for etcd {major}.{minor}")
            }
            Self::Etcdd(MixedStatus { level, .. }) => {
                write!(f, "etcdd in an etcdd-only cluster with command level {level}")
            }
            Self::EtcddWithoutMixedMode => f.write_str("an etcdd that cannot run beside etcd"),
        }
    }
}
