//! Monitors outgoing snapshot transfers, so that they do not block the cluster's writes. This
//! includes the copies that are sent to repair a peer.
//!
//! - While writes are stalled, for any reason, a transfer to a voter is *urgent*: it has no rate
//!   limit.
//! - A transfer *pins* the storage engine's obsolete files, which cannot be deleted while it reads
//!   them. A transfer that is not urgent is aborted before those files fill the disk.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};

use backend::Stats;
use tokio::task::spawn_blocking;
use tokio::time::{sleep, timeout};
use tracing::info;
use units::Index;

use super::LocalRequests;
use crate::peers::SnapshotTransfer;

const CHECK_INTERVAL: Duration = Duration::from_millis(200);

/// A transfer is aborted only if it pins at least this many obsolete bytes. An ordinary merge of
/// engine files briefly leaves that many, so a smaller amount is not worth restarting the transfer.
const PINNED_BYTES_MIN: u64 = 32 << 20;

const LOW_SPACE_MESSAGE: &str = "the transfer keeps obsolete files, and disk space is low; enlarge \
    the sender's disk, or use a faster link or a higher --snapshot-rate-limit";

/// Monitors the running transfers until the member stops.
pub(crate) async fn run(requests: &Arc<LocalRequests>) {
    let mut progress = CommitProgress { awaited_index: Index(0), since: Instant::now() };
    loop {
        let transfers = requests.peers.wait_for_transfers().await;
        let is_stalled = progress.is_stalled(requests).await;
        for (to, transfer) in transfers {
            let is_voter = requests.latest.peek(|state| state.conf_state.voters.contains(&to));
            let is_urgent = is_stalled && is_voter;
            if !transfer.is_urgent.swap(is_urgent, Relaxed) && is_urgent {
                info!("remote-peer-id" = %to, "writes are stalled; a snapshot has no rate limit");
            }
            let task_requests = Arc::clone(requests);
            let disk_check = spawn_blocking(move || {
                if is_filling_disk(&task_requests, &transfer) && !is_urgent {
                    transfer.abort(LOW_SPACE_MESSAGE);
                }
            });
            if let Err(error) = disk_check.await {
                requests.shutdown.on_join_error(error);
            }
        }
        sleep(CHECK_INTERVAL).await;
    }
}

/// Detects stalled writes by tracking one log entry at a time until it is committed.
struct CommitProgress {
    awaited_index: Index,
    since: Instant,
}

impl CommitProgress {
    /// Whether the tracked entry has been uncommitted for an election timeout, or there has been no
    /// leader for that long.
    async fn is_stalled(&mut self, requests: &LocalRequests) -> bool {
        let election_timeout = requests.config.consensus.election_timeout;
        // A node that does not respond counts as stalled, because it commits nothing either.
        if let Ok(Ok(node::Status { consensus, .. })) =
            timeout(election_timeout, requests.status()).await
            && consensus.leader.is_some()
            && consensus.commit >= self.awaited_index.min(consensus.last.index)
        {
            *self = Self { awaited_index: consensus.last.index, since: Instant::now() };
        }
        self.since.elapsed() >= election_timeout
    }
}

/// Whether the transfer pins many obsolete bytes while disk space is low. Only bytes that have
/// become obsolete during the transfer count, so that a member with a full disk can still send a
/// snapshot.
fn is_filling_disk(requests: &LocalRequests, transfer: &SnapshotTransfer) -> bool {
    let Stats { disk_bytes, live_bytes, .. } = requests.effects.stores.stats();
    let obsolete_bytes = disk_bytes.saturating_sub(live_bytes);
    let pinned_bytes = obsolete_bytes
        .saturating_sub(transfer.obsolete_bytes_min.fetch_min(obsolete_bytes, Relaxed));
    pinned_bytes >= PINNED_BYTES_MIN && requests.free_space.spare_bytes() < 2 * PINNED_BYTES_MIN
}
