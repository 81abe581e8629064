//! Runs the leader's regular checks of the cluster, and each member's regular work for repairs.

use std::sync::Arc;
use std::time::Duration;

use go::format_duration;
use tokio::sync::Mutex;
use tokio::time::sleep;
use tracing::{info, warn};
use units::Revision;

use super::{Upkeep, corruption, promotion, repair, versions};

/// Runs the checks that are enabled.
pub(crate) async fn run(upkeep: Arc<Upkeep>) {
    let checks = upkeep.config.checks;
    if let Some(pause) = checks.keyspace {
        info!(
            "local-member-id" = %upkeep.latest.identity.node,
            "interval" = format_duration(pause),
            "enabled corruption checking"
        );
    }
    // A member hashes its keyspace for one check at a time.
    let hashing = Mutex::new(());
    let keyspace = async {
        while next_turn(&upkeep, checks.keyspace).await {
            let _turn = hashing.lock().await;
            if let Err(error) = corruption::check_keyspace(&upkeep).await {
                warn!("error" = %error, "failed to check hash KV");
            }
        }
    };
    let compactions = async {
        let mut verified = Revision(0);
        while next_turn(&upkeep, checks.compactions).await {
            corruption::check_compactions(&upkeep, &mut verified).await;
        }
    };
    let downgrade = async {
        while next_turn(&upkeep, checks.downgrade).await {
            if let Err(error) = versions::finish_downgrade(&upkeep).await {
                warn!("error" = %error, "failed to cancel downgrade");
            }
        }
    };
    let learners = async {
        let mut goal = None;
        while next_turn(&upkeep, checks.learners).await {
            if let Err(error) = promotion::promote_learners(&upkeep, &hashing, &mut goal).await {
                warn!("error" = %error, "failed to promote a learner automatically");
            }
        }
    };
    let (alarm, loans) = (repair::repair_when_named(&upkeep), repair::expire_loans(&upkeep));
    tokio::join!(keyspace, compactions, downgrade, learners, alarm, loans);
}

/// Waits for the end of a pause at which this member leads. Returns false for a disabled check.
async fn next_turn(upkeep: &Upkeep, pause: Option<Duration>) -> bool {
    let Some(pause) = pause else { return false };
    loop {
        sleep(pause).await;
        if upkeep.latest.leading().ready {
            return true;
        }
    }
}
