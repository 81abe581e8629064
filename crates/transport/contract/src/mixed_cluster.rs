//! The types that a transport needs in a mixed cluster, where some members may run etcd instead of
//! etcdd. The released names call a mixed cluster "open", and an etcdd-only cluster "closed".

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
pub struct Standing {
    /// In a mixed cluster, the `[major, minor, patch]` version that the member reports to etcd.
    /// `None` in an etcdd-only cluster.
    pub open_at: Option<[u16; 3]>,
    /// The command level that the member has applied, which selects the enabled replicated
    /// features.
    pub level: u16,
    /// Whether that level includes the commands that switch a cluster between mixed and etcdd-only.
    pub can_reopen: bool,
    /// Entries up to this index must not be sent to etcd. A peer that lacks them needs a snapshot.
    pub floor: Index,
}

impl Standing {
    /// Returns whether a member of a mixed cluster may exchange entries with a member that has this
    /// status.
    ///
    /// It may if that member also considers the cluster mixed, or if it has `can_reopen` set: then
    /// it became etcdd-only through an entry of the log that both share. Any other member would
    /// apply etcd's entries by different rules.
    #[must_use]
    pub fn suits_open_cluster(self) -> bool {
        self.open_at.is_some() || self.can_reopen
    }
}

/// The server implementation and version that a peer runs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum PeerProgram {
    /// etcd, with its `[major, minor, patch]` version.
    Etcd([u16; 3]),
    /// An etcdd release that supports mixed clusters, with the peer's status.
    Etcdd(Standing),
    /// An etcdd release or build without support for mixed clusters.
    EtcddWithoutOpenClusters,
}

impl fmt::Display for PeerProgram {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Etcd([major, minor, patch]) => write!(f, "etcd {major}.{minor}.{patch}"),
            Self::Etcdd(Standing { open_at: Some([major, minor, _]), .. }) => {
                write!(f, "etcdd in a cluster that is open for etcd {major}.{minor}")
            }
            Self::Etcdd(Standing { level, .. }) => {
                write!(f, "etcdd in a closed cluster with command level {level}")
            }
            Self::EtcddWithoutOpenClusters => f.write_str("an etcdd that cannot run beside etcd"),
        }
    }
}
