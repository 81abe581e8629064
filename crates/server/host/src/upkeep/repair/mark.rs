//! Proposes the log entries that begin and end a repair.

use node::Urgency;
use proto::etcdserverpb::alarm_request::AlarmAction;
use proto::etcdserverpb::{AlarmRequest, AlarmType};
use state::Command;

use super::{DONE, Unrepaired};
use crate::error::Error;
use crate::peers::ask::Answer;
use crate::requests::Proposer;
use crate::threads::MARK_ID;
use crate::upkeep::Upkeep;

impl Upkeep {
    /// Proposes the entry after which the voters compare their states. It only lists alarms.
    pub(super) async fn propose_mark(&self, repair: u64) -> Result<Answer, Unrepaired> {
        self.propose_marked(AlarmAction::Get, repair).await?;
        Ok(DONE)
    }

    /// Clears this member's alarm CORRUPT, and thereby announces that it is repaired.
    pub(super) async fn propose_repaired(&self) -> Result<(), Error> {
        self.propose_marked(AlarmAction::Deactivate, self.latest.identity.node.0).await
    }

    async fn propose_marked(&self, action: AlarmAction, member_id: u64) -> Result<(), Error> {
        let (action, alarm) = (action.into(), AlarmType::Corrupt.into());
        let alarm = Some(AlarmRequest { action, member_id, alarm });
        let command = Command { id: MARK_ID.into(), alarm, ..Command::default() };
        self.requests.propose(command, Urgency::Urgent, Proposer::AnyLeader).await.map(drop)
    }
}
