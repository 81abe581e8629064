//! Removes the expired keys of the v2 API. The state machine has no calendar time, so the leader
//! proposes its own. It does so even if it does not serve that API, because other members may, and
//! because converted and restored data can have TTLs.

use std::sync::Arc;
use std::time::Duration;

use hosting::unix_ms;
use node::Urgency;
use state::Published;
use state::v2::{Request, command};
use tokio::time::sleep;
use tracing::warn;

use super::{Proposer, Requests};
use crate::disks::Reads;

/// The pause between two checks. etcd's value.
const CHECK_EVERY: Duration = Duration::from_millis(500);

/// Proposes the time whenever a key has expired. Sleeps while no key has a TTL. Must be ended when
/// the member stops.
pub(crate) async fn run(requests: Arc<Requests>, reads: Arc<Reads>) {
    let (latest, mut failure) = (&requests.latest, None);
    loop {
        sleep(CHECK_EVERY).await;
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
        if !latest.leads()
            || latest.is_out_of_service()
            || next_ns.is_none_or(|next_ns: i64| next_ns > now_ns)
        {
            continue;
        }
        let sync = command(&Request::sync(now_ns));
        let failed = requests.propose(sync, Urgency::Urgent, Proposer::AnyLeader).await.err();
        // An alarm can refuse each attempt for a long time.
        if let Some(error) = failed.filter(|_| failed != failure) {
            warn!("error" = %error, "failed to remove expired keys of the v2 API; retrying");
        }
        failure = failed;
    }
}
