//! Repair marks: the log entries that start and end a repair, which replaces a corrupt member's
//! data with a verified copy.
//!
//! Both marks are encoded as ordinary alarm requests, which every release applies in the same way.
//! So they work no matter which replicated features the cluster has enabled. A fixed value in the
//! command's `ID` field distinguishes a mark from other alarm requests. The field is free for this
//! purpose, because it is ignored when the command's header has an ID.

use proto::etcdserverpb::alarm_request::AlarmAction;
use proto::etcdserverpb::{AlarmRequest, AlarmType};
use state::Command;
use units::{Entry, EntryKind, NodeId, injected_bug};

/// The value of the `ID` field in a mark.
const MARK_ID: u8 = b'R';

/// The first bytes of an encoded mark: the protobuf tag of `ID`, which is field 1, and its value.
const PREFIX: [u8; 2] = [1 << 3, MARK_ID];

/// A log entry that starts or ends a repair.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RepairMark {
    /// Starts the repair attempt with this ID: the voters compare their states as of this entry. It
    /// is encoded as a request to list the alarms, so applying it changes nothing.
    Compare(u64),
    /// The given member has been repaired. The entry clears its CORRUPT alarm.
    Repaired(NodeId),
}

impl RepairMark {
    /// Returns the mark in an entry, if it is one. This is cheap enough to call for every entry.
    #[must_use]
    pub fn of(entry: &Entry) -> Option<Self> {
        if entry.kind != EntryKind::Normal || !entry.data.starts_with(&PREFIX) {
            return None;
        }
        let request = state::decode(entry.data.clone()).ok()?.alarm?;
        match request.action() {
            AlarmAction::Get => Some(Self::Compare(request.member_id)),
            AlarmAction::Deactivate => Some(Self::Repaired(NodeId(request.member_id))),
            AlarmAction::Activate => None,
        }
    }

    /// Encodes the mark as a command. A repair ID is stored in the alarm request's member ID field.
    pub(crate) fn command(self) -> Command {
        let command = match self {
            Self::Compare(repair_id) => corrupt_alarm(AlarmAction::Get, NodeId(repair_id)),
            Self::Repaired(id) if injected_bug!(AlarmNotCleared) => {
                corrupt_alarm(AlarmAction::Get, id)
            }
            Self::Repaired(member) => corrupt_alarm(AlarmAction::Deactivate, member),
        };
        Command { id: MARK_ID.into(), ..command }
    }
}

/// Builds an alarm command for a member's CORRUPT alarm.
pub(crate) fn corrupt_alarm(action: AlarmAction, member: NodeId) -> Command {
    let action = action.into();
    let alarm = AlarmType::Corrupt.into();
    let alarm = Some(AlarmRequest { action, member_id: member.0, alarm });
    Command { alarm, ..Command::default() }
}
