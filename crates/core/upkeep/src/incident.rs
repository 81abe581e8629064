//! Notable cluster events, such as elections, membership changes and repairs, which members record
//! for operators.

use alloc::string::String;
use core::fmt;

use units::NodeId;

/// A notable event in a cluster, which is not necessarily a failure. All members format it with the
/// same text.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Incident {
    /// The member became the leader.
    Elected(NodeId),
    /// The member was added.
    Added(NodeId),
    /// The learner became a voter.
    Promoted(NodeId),
    /// The member was removed.
    Removed(NodeId),
    /// The member was drained: leadership and clients were moved away from it, so that it can be
    /// stopped.
    Drained(NodeId),
    /// The member's data was replaced with a verified copy.
    Repaired(NodeId),
    /// The member's repair failed.
    RepairFailed(NodeId),
    /// The named alarm was raised for the member.
    AlarmRaised(&'static str, NodeId),
    /// The named alarm was cleared for the member.
    AlarmCleared(&'static str, NodeId),
    /// A backup was saved or failed. The string is the complete message.
    Backup(String),
}

impl Incident {
    /// Returns the name of the incident's category.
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
