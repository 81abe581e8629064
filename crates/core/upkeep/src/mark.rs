//! The log entries that begin and end a repair.
//!
//! Both are ordinary alarm requests that members of all versions apply alike, so they need no
//! command level. A fixed number in the field `ID` identifies them. That field has no other meaning
//! if the header has an id.

use proto::etcdserverpb::alarm_request::AlarmAction;
use proto::etcdserverpb::{AlarmRequest, AlarmType};
use state::Command;
use units::{Entry, EntryKind, NodeId, planted};

/// The value of the field `ID`.
const MARK_ID: u8 = b'R';

/// The first bytes of such an entry, because `ID` is field 1.
const PREFIX: [u8; 2] = [1 << 3, MARK_ID];

/// A log entry that begins or ends a repair.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RepairMark {
    /// The voters compare their states after this entry, for the attempt with this id. The entry
    /// only lists alarms.
    Compare(u64),
    /// This member is repaired. The entry clears its alarm CORRUPT.
    Repaired(NodeId),
}

impl RepairMark {
    /// The mark in an entry. This is cheap enough for every entry.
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

    pub(crate) fn command(self) -> Command {
        let command = match self {
            Self::Compare(repair_id) => corrupt_alarm(AlarmAction::Get, NodeId(repair_id)),
            Self::Repaired(id) if planted!(AlarmNotCleared) => corrupt_alarm(AlarmAction::Get, id),
            Self::Repaired(member) => corrupt_alarm(AlarmAction::Deactivate, member),
        };
        Command { id: MARK_ID.into(), ..command }
    }
}

/// A command about the alarm CORRUPT of a member.
pub(crate) fn corrupt_alarm(action: AlarmAction, member: NodeId) -> Command {
    let (action, alarm) = (action.into(), AlarmType::Corrupt.into());
    let alarm = Some(AlarmRequest { action, member_id: member.0, alarm });
    Command { alarm, ..Command::default() }
}
