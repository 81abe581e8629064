//! Raises the alarm CORRUPT for this member, after it has refused an entry that a member with an
//! outdated etcd has applied.

use std::sync::Arc;
use std::time::Duration;

use node::Urgency;
use proto::etcdserverpb::alarm_request::AlarmAction;
use proto::etcdserverpb::{AlarmRequest, AlarmType};
use state::Command;
use tokio::time::sleep;
use tracing::warn;

use super::{Proposer, Requests};

/// The wait after an attempt that has failed. An election takes about this long.
const RETRY_AFTER: Duration = Duration::from_secs(1);

/// Proposes the alarm after each notification, until it is applied. Does not return.
pub(crate) async fn run(requests: Arc<Requests>) {
    loop {
        requests.effects.may_differ.notified().await;
        while let Err(error) =
            requests.propose(alarm(&requests), Urgency::Urgent, Proposer::AnyLeader).await
        {
            warn!("error" = %error, "failed to raise the alarm CORRUPT; retrying");
            sleep(RETRY_AFTER).await;
        }
    }
}

fn alarm(requests: &Requests) -> Command {
    let alarm = AlarmRequest {
        action: AlarmAction::Activate.into(),
        member_id: requests.latest.identity.node.0,
        alarm: AlarmType::Corrupt.into(),
    };
    Command { alarm: Some(alarm), ..Command::default() }
}
