//! The reasons why a starting member is not serving clients yet. They appear in the log and on the
//! health endpoints.

use alloc::string::String;
use alloc::vec::Vec;
use alloc::{format, vec};
use core::fmt;

use journal::FaultKind;
use state::Member;
use units::{NodeId, Position};

use crate::facts::{MemberView, StartFlags};

/// The step that a starting member is waiting for. Unauthenticated endpoints show it, so it must
/// not contain any key, user name or password.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum WaitReason {
    /// The member is opening its data directory.
    OpeningData,
    /// The member is asking its peers whether its cluster is still working, or was replaced by a
    /// restore or by `--force-new-cluster`.
    SuccessorCheck,
    /// The member has an etcd data directory, and cannot convert it yet: no peer is running, and no
    /// majority has switched from etcd to etcdd.
    MajorityWithoutEtcd,
    /// The member has an etcd data directory, and waits for a peer that is converting its own
    /// directory to run alongside etcd members.
    ConvertingPeer,
    /// The member is converting an etcd data directory.
    Conversion,
    /// The member is fetching a copy of the data from its peers.
    Repair,
    /// The member is resolving the host names in its flags, or querying the discovery service.
    Discovery,
    /// With `--autopilot`, the member can neither bootstrap nor join a cluster yet. The text says
    /// what is missing.
    Autopilot(String),
    /// The member is restoring a backup.
    Restore,
    /// The member is fetching the member list from the peers in its flags.
    MemberList,
    /// The member is waiting for the journal. Holds the database's last error, if any.
    Journal(Option<FaultKind>),
    /// The member was restored alone, and the cluster of its snapshot was working at this peer URL.
    SourceCluster(String),
    /// The member knows no leader.
    Leader {
        /// The peers to which the member has no connection.
        unconnected: Vec<Member>,
        /// The position of its last log entry.
        last: Position,
        /// The token for `--force-new-cluster-again`, if the member has a repeated force flag.
        force_token: Option<String>,
    },
    /// With `--consensus=journal`, no leader has reached the member yet.
    Registration,
    /// The member knows a leader, and is applying the entries that it lacks.
    CatchUp,
    /// The member knows a leader, but has no disk space for the entries that it lacks.
    DiskSpace,
    /// The member is comparing its data with that of its peers.
    Comparison,
}

impl WaitReason {
    /// Returns the reason for a member that is running, but has not joined its cluster yet.
    pub(crate) fn for_running(
        view: &MemberView,
        flags: StartFlags,
        force_token: Option<String>,
    ) -> Self {
        if view.journal_fault.is_some() {
            Self::Journal(view.journal_fault)
        } else if view.has_leader && view.is_disk_full {
            Self::DiskSpace
        } else if view.has_leader {
            Self::CatchUp
        } else if flags.has_journal {
            Self::Registration
        } else {
            let mut unconnected = view.peers();
            unconnected.retain(|member| view.unconnected.contains(&NodeId(member.id)));
            Self::Leader { unconnected, last: view.last, force_token }
        }
    }

    /// Returns advice for the operator, in case the wait does not end.
    #[must_use]
    pub fn remedy(&self) -> Option<&'static str> {
        match self {
            Self::MajorityWithoutEtcd => Some(
                "make another member reachable, or start etcdd on a majority of the voters; etcd \
                 can still start on this directory",
            ),
            Self::ConvertingPeer => Some(
                "wait until the member that converts runs, or restart this one if that member is \
                 lost; etcd can still start on this directory",
            ),
            Self::SourceCluster(_) => Some(
                "to keep that cluster with all its writes, stop this member, move its data away, \
                 and replace it with `etcdctl member remove` and `member add`; to keep the \
                 restored data instead, stop all other voters, run `etcdutl unfence` on this \
                 member's data directory, and restart it",
            ),
            Self::Leader { .. } => Some(
                "start a majority of the voters, and check that they reach each other's peer URLs",
            ),
            Self::Registration => Some(
                "check that the other members reach --initial-advertise-peer-urls, and that this \
                 member reaches theirs",
            ),
            Self::DiskSpace => Some("enlarge the disk, or remove other files from it"),
            _ => None,
        }
    }

    /// Describes the reason, and adds this member's peer URLs where they help with diagnosis.
    #[must_use]
    pub fn describe(&self, peer_urls: &[String]) -> String {
        match self {
            // After a quorum loss, an operator compares the members' log positions to choose where
            // to run `--force-new-cluster`.
            Self::Leader { last: Position { term, index }, force_token, .. } => {
                let force = force_token.iter().map(|token| {
                    format!(
                        "; its force flag is a leftover, so only if the other voters are lost for \
                         good, add --force-new-cluster-again={token}"
                    )
                });
                format!(
                    "{self}; this member's peer URL is {}, and its raft log ends at index {index} \
                     of term {term}{}",
                    peer_urls.join(","),
                    String::from_iter(force)
                )
            }
            Self::Registration => {
                format!("{self}; this member's peer URL is {}", peer_urls.join(","))
            }
            _ => format!("{self}"),
        }
    }
}

impl fmt::Display for WaitReason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("waiting for ")?;
        f.write_str(match self {
            Self::OpeningData => "the data directory to be opened",
            Self::SuccessorCheck => "the state of the other members",
            Self::MajorityWithoutEtcd => "a running member, or a majority that has left etcd",
            Self::ConvertingPeer => "a member that converts its directory",
            Self::Conversion => "the conversion of etcd's data directory",
            Self::Repair => "a copy of the data that a majority of the voters confirms",
            Self::Discovery => "the addresses of the other members",
            Self::Autopilot(missing) => missing,
            Self::Restore => "the restore of a backup",
            Self::MemberList => "the list of members",
            Self::SourceCluster(url) => {
                return write!(
                    f,
                    "an operator: this member was restored from the working cluster at {url}"
                );
            }
            Self::Journal(None) => "the journal",
            Self::Journal(Some(fault)) => return write!(f, "the journal: {fault}"),
            Self::Leader { unconnected, .. } if unconnected.is_empty() => "a leader",
            Self::Leader { unconnected, .. } => {
                let mut descriptions = vec![];
                for Member { id, peer_urls, .. } in unconnected {
                    descriptions.push(format!("{} at {}", NodeId(*id), peer_urls.join(",")));
                }
                return write!(
                    f,
                    "a leader, without a connection to {}",
                    descriptions.join(" and ")
                );
            }
            Self::Registration => "a leader that reaches this member",
            Self::CatchUp => "the entries that this member lacks",
            Self::DiskSpace => "free disk space for the entries that this member lacks",
            Self::Comparison => "the comparison of its data with that of the other members",
        })
    }
}
