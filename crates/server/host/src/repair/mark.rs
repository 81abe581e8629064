//! The log entries that begin and end a repair.
//!
//! Both are ordinary alarm requests that members of all versions apply alike. A fixed number in the
//! field `ID` identifies them. That field has no other meaning if the header has an id.

use node::Urgency;
use proto::etcdserverpb::alarm_request::AlarmAction;
use proto::etcdserverpb::{AlarmRequest, AlarmType};
use state::{Command, Published};
use units::{Entry, EntryKind};

use super::{DONE, Unrepaired};
use crate::Error;
use crate::ask::Answer;
use crate::requests::On;
use crate::shared::Shared;

/// The value of the field `ID`.
const ID: u8 = b'R';

/// The first bytes of such an entry, because `ID` is field 1.
const PREFIX: [u8; 2] = [1 << 3, ID];

/// Whether the entry begins or ends a repair. This is cheap enough for every entry.
pub(crate) fn is_mark(entry: &Entry) -> bool {
    entry.kind == EntryKind::Normal && entry.data.starts_with(&PREFIX)
}

impl Shared {
    /// Proposes the entry after which the voters compare their states. It only lists alarms.
    pub(super) async fn propose_mark(&self, repair: u64) -> Result<Answer, Unrepaired> {
        self.propose_marked(AlarmAction::Get, repair).await?;
        Ok(DONE)
    }

    /// Clears this member's alarm CORRUPT, and thereby announces that it is repaired.
    pub(super) async fn propose_repaired(&self) -> Result<(), Error> {
        self.propose_marked(AlarmAction::Deactivate, self.identity.node.0).await
    }

    async fn propose_marked(&self, action: AlarmAction, member_id: u64) -> Result<(), Error> {
        let (action, alarm) = (action.into(), AlarmType::Corrupt.into());
        let alarm = Some(AlarmRequest { action, member_id, alarm });
        let command = Command { id: ID.into(), alarm, ..Command::default() };
        self.propose(command, Urgency::Urgent, On::Request).await.map(drop)
    }

    /// Acts on the last entry of a group if it is a mark. `state` is the state after it.
    pub(crate) fn note_mark(&self, group: &[Entry], state: &Published) {
        let entry = group.last().filter(|entry| is_mark(entry));
        let request = entry.and_then(|entry| state::decode(entry.data.clone()).ok()?.alarm);
        match request.map(|request| (request.action(), request.member_id)) {
            Some((AlarmAction::Get, repair)) => self.lend(repair, state),
            Some((AlarmAction::Deactivate, _)) => self.repairs.count_announcement(),
            Some((AlarmAction::Activate, _)) | None => {}
        }
    }
}
