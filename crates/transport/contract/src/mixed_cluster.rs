//! What a transport must know to serve an open cluster: one in which etcd may be a member.

use core::fmt;

use units::Index;

/// The first bytes of the header of a snapshot in etcd's format. A `raftpb.Message` follows them,
/// and the content is a database file of etcd without a checksum. No frame begins with them.
pub const ETCD_SNAPSHOT: &[u8] = b"\0etcd";

/// What a member's state says about the programs that its peers may run. The default is that of a
/// closed cluster without a level.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Standing {
    /// If the cluster is open, the three numbers of the version that the member reports to etcd.
    pub open_at: Option<[u16; 3]>,
    /// The command level that the member has applied.
    pub level: u16,
    /// Whether that level includes the commands that close and open a cluster.
    pub can_reopen: bool,
    /// Entries up to this index must not be sent to etcd.
    pub floor: Index,
}

impl Standing {
    /// Whether a member of an open cluster may exchange entries with a member that has this
    /// standing. If the cluster of such a member is closed, it was closed by an entry of their
    /// common log. Any other member applies the entries of etcd by other rules.
    #[must_use]
    pub fn suits_open_cluster(self) -> bool {
        self.open_at.is_some() || self.can_reopen
    }
}

/// The program that a peer runs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum PeerProgram {
    /// etcd, with the three numbers of its version.
    Etcd([u16; 3]),
    /// A version of etcdd that knows open clusters.
    Etcdd(Standing),
    /// A version or a build of etcdd that does not know them.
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
