//! Removes the expired keys of the v2 API. The state machine has no wall clock, so the leader
//! proposes its current time. It does so even if it does not serve the v2 API, because other
//! members may, and because converted or restored data can have TTLs.

use std::sync::Arc;
use std::time::Duration;

use hosting::unix_ms;
use node::ProposalPriority;
use state::Published;
use state::v2::{Request, command};
use tokio::time::sleep;
use tracing::warn;

use super::{LocalRequests, Proposer};
use crate::disks::BlockingReads;

/// The pause between two checks. Same as in etcd.
const CHECK_INTERVAL: Duration = Duration::from_millis(500);

/// Proposes the current time whenever a key has expired, and sleeps while no key has a TTL. The
/// caller must cancel it when the member stops.
pub(crate) async fn run(requests: Arc<LocalRequests>, reads: Arc<BlockingReads>) {
    let (latest, mut last_error) = (&requests.latest, None);
    loop {
        sleep(CHECK_INTERVAL).await;
        let has_nodes = latest.peek(|state| state.v2_summary().bytes > 0);
        let mut next_ns = None;
        if has_nodes {
            let read = reads.read(|state: &Published| state.v2()?.next_expiry_ns()).await;
            let Ok(read) = read else { return };
            next_ns = read;
        }
        let needs_checks =
            next_ns.is_some() || (has_nodes && latest.cluster_policy().polls_v2_expiry);
        if !needs_checks {
            latest.v2_changed.notified().await;
            continue;
        }
        let now_ns = i64::try_from(unix_ms().saturating_mul(1_000_000)).unwrap_or(i64::MAX);
        if !latest.is_leader()
            || latest.is_out_of_service()
            || next_ns.is_none_or(|next_ns: i64| next_ns > now_ns)
        {
            continue;
        }
        let sync = command(&Request::sync(now_ns));
        let result_error =
            requests.propose(sync, ProposalPriority::Urgent, Proposer::AnyLeader).await.err();
        // Log only a new error, because an alarm can make every attempt fail for a long time.
        if let Some(error) = result_error.filter(|_| result_error != last_error) {
            warn!("error" = %error, "failed to remove expired keys of the v2 API; retrying");
        }
        last_error = result_error;
    }
}
