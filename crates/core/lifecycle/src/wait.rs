//! What a member waits for before it serves clients.

use alloc::string::String;
use alloc::vec::Vec;
use alloc::{format, vec};
use core::fmt;

use journal::FaultKind;
use state::Member;
use units::{NodeId, Position};

use crate::facts::{MemberView, StartFlags};

/// What a member waits for. Pages without a login show it, so it names no key, user or password.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum WaitReason {
    /// Its files are opened.
    OpeningData,
    /// It asks its peers whether its cluster was restored or forced, or still works.
    SuccessorCheck,
    /// It has etcd's directory, and no other member shows whether etcd still runs.
    MajorityWithoutEtcd,
    /// It has etcd's directory, and another member converts for an open cluster.
    ConvertingPeer,
    /// It converts etcd's directory.
    Conversion,
    /// It fetches a copy from the other members.
    Repair,
    /// It resolves the names in its flags, or asks the discovery service.
    Discovery,
    /// The autopilot can neither found nor join a cluster yet. The text says what is missing.
    Autopilot(String),
    /// It restores a backup.
    Restore,
    /// It asks the members in its flags for their list of members.
    MemberList,
    /// It calls its journal, which may have this fault.
    Journal(Option<FaultKind>),
    /// It knows no leader, and has no connection to these members. Its log ends at this position.
    Leader(Vec<Member>, Position),
    /// It has a journal, and no leader has reached it.
    Registration,
    /// It knows a leader, and applies the entries that it lacks.
    CatchUp,
    /// It knows a leader, but its disk has no room for the entries that it lacks.
    DiskSpace,
    /// It compares its data with that of the other members.
    Comparison,
}

impl WaitReason {
    /// What a running member waits for that has not joined.
    pub(crate) fn for_running(view: &MemberView, flags: StartFlags) -> Self {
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
            Self::Leader(unconnected, view.last)
        }
    }

    /// What an operator can do if the wait does not end.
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
            Self::Leader(..) => Some(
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

    /// The wait in words, for a member with these peer URLs.
    #[must_use]
    pub fn describe(&self, peer_urls: &[String]) -> String {
        match self {
            // After a lost quorum, an operator chooses the survivor by this position.
            Self::Leader(_, Position { term, index }) => format!(
                "{self}; this member's peer URL is {}, and its raft log ends at index {index} of \
                 term {term}",
                peer_urls.join(",")
            ),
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
            Self::Autopilot(what) => what,
            Self::Restore => "the restore of a backup",
            Self::MemberList => "the list of members",
            Self::Journal(None) => "the journal",
            Self::Journal(Some(fault)) => return write!(f, "the journal: {fault}"),
            Self::Leader(unconnected, _) if unconnected.is_empty() => "a leader",
            Self::Leader(unconnected, _) => {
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
