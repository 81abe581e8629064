//! What an operator wants to know afterwards.

use alloc::string::String;
use core::fmt;

use units::NodeId;

/// Something that has happened in a cluster. All members describe it with the same text.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Incident {
    /// This member leads.
    Elected(NodeId),
    /// This member is added.
    Added(NodeId),
    /// This learner becomes a voter.
    Promoted(NodeId),
    /// This member is removed.
    Removed(NodeId),
    /// This member is drained.
    Drained(NodeId),
    /// The data of this member is replaced by a verified copy.
    Repaired(NodeId),
    /// The repair of this member has failed.
    RepairFailed(NodeId),
    /// The alarm with this name is raised for a member.
    AlarmRaised(&'static str, NodeId),
    /// That alarm is cleared.
    AlarmCleared(&'static str, NodeId),
    /// A backup was saved or has failed, as this text says.
    Backup(String),
}

impl Incident {
    /// The name of the group to which the incident belongs.
    #[must_use]
    pub fn kind(&self) -> &'static str {
        match self {
            Self::Elected(_) => "election",
            Self::Added(_) | Self::Promoted(_) | Self::Removed(_) | Self::Drained(_) => "member",
            Self::Repaired(_) | Self::RepairFailed(_) => "repair",
            Self::AlarmRaised(..) | Self::AlarmCleared(..) => "alarm",
            Self::Backup(_) => "backup",
        }
    }
}

impl fmt::Display for Incident {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Elected(id) => write!(f, "member {id} became the leader"),
            Self::Added(id) => write!(f, "member {id} was added"),
            Self::Promoted(id) => write!(f, "member {id} became a voter"),
            Self::Removed(id) => write!(f, "member {id} was removed"),
            Self::Drained(id) => write!(f, "member {id} was drained"),
            Self::Repaired(id) => write!(f, "member {id} was repaired"),
            Self::RepairFailed(id) => write!(f, "the repair of member {id} failed"),
            Self::AlarmRaised(name, id) => write!(f, "alarm {name} was raised for member {id}"),
            Self::AlarmCleared(name, id) => write!(f, "alarm {name} was cleared for member {id}"),
            Self::Backup(text) => f.write_str(text),
        }
    }
}
