//! Removes the expired keys of the v2 API. The state machine has no wall clock, so the leader
//! proposes a command that carries its current time. The leader does this even if it does not serve
//! the v2 API itself, because other members may serve it, and because converted or restored data
//! can have TTLs.

use std::sync::Arc;
use std::time::Duration;

use hosting::unix_ms;
use node::ProposalPriority;
use state::v2::Request;
use state::{OwnCommand, Published};
use tokio::time::sleep;
use tracing::warn;

use super::{AllowedLeader, LocalRequests};
use crate::disks::BlockingReads;

/// The pause between two checks. Same as in etcd.
const CHECK_INTERVAL: Duration = Duration::from_millis(500);

/// Proposes the current time whenever a key has expired, and sleeps while no key has a TTL. The
/// caller must cancel it when the member stops.
pub(crate) async fn run(requests: Arc<LocalRequests>, reads: Arc<BlockingReads>) {
    let latest = &requests.latest;
    let mut last_error = None;
    loop {
        sleep(CHECK_INTERVAL).await;
        let has_v2_keys = latest.peek(|state| state.v2_summary().bytes > 0);
        let mut next_expiry_ns = None;
        if has_v2_keys {
            let expiry = reads.read(|state: &Published| state.v2()?.next_expiry_ns()).await;
            let Ok(expiry) = expiry else { return };
            next_expiry_ns = expiry;
        }
        let needs_checks =
            next_expiry_ns.is_some() || (has_v2_keys && latest.cluster_policy().polls_v2_expiry);
        if !needs_checks {
            latest.v2_changed.notified().await;
            continue;
        }
        let now_ns = i64::try_from(unix_ms().saturating_mul(1_000_000)).unwrap_or(i64::MAX);
        if !latest.is_leader()
            || latest.is_out_of_service()
            || next_expiry_ns.is_none_or(|next_expiry_ns: i64| next_expiry_ns > now_ns)
        {
            continue;
        }
        let sync_command = OwnCommand::V2(Request::sync(now_ns)).into();
        let propose_error = requests
            .propose(sync_command, ProposalPriority::Urgent, AllowedLeader::AnyLeader)
            .await
            .err();
        // Log an error only when it changes, because an alarm can make every attempt fail for a
        // long time.
        if let Some(error) = propose_error.filter(|_| propose_error != last_error) {
            warn!("error" = %error, "failed to remove expired keys of the v2 API; retrying");
        }
        last_error = propose_error;
    }
}
