//! Keeps snapshot transfers, including those of repairs, from stopping the cluster's writes.
//!
//! - A transfer that the quorum needs has no rate limit.
//! - Any other one is aborted before the obsolete files that it keeps fill the disk.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use backend::Stats;
use tokio::task::spawn_blocking;
use tokio::time::sleep;
use tracing::info;
use units::NodeId;

use super::SnapshotSender;
use crate::peers::SnapshotTransfer;

const CHECK_INTERVAL: Duration = Duration::from_millis(200);

/// Fewer obsolete bytes are not worth a new transfer. An ordinary merge leaves them for a moment.
const PINNED_BYTES_MIN: u64 = 32 << 20;

const LOW_SPACE: &str = "the transfer keeps obsolete files, and disk space is low; enlarge the \
    sender's disk, or use a faster link or a higher --snapshot-rate-limit";

/// Runs until the member stops.
pub(crate) async fn run(sender: Arc<SnapshotSender>) {
    loop {
        for (to, transfer) in sender.peers.running_transfers().await {
            let is_needed = is_needed_for_quorum(&sender, to);
            if !transfer.is_urgent.swap(is_needed, Relaxed) && is_needed {
                info!("remote-peer-id" = %to, "writes wait for a snapshot; it has no rate limit");
            }
            if fills_disk(&sender, &transfer) && !is_needed {
                // This waits for the chunk that is being read.
                if let Err(error) = spawn_blocking(move || transfer.abort(LOW_SPACE)).await {
                    sender.shutdown.unfinished(error);
                }
            }
        }
        sleep(CHECK_INTERVAL).await;
    }
}

fn is_needed_for_quorum(sender: &SnapshotSender, to: NodeId) -> bool {
    let voters = sender.latest.peek(|state| state.conf_state.voters.clone());
    let peers = &sender.peers;
    let able =
        voters.iter().filter(|id| peers.is_connected(**id) && !peers.is_sending_snapshot(**id));
    voters.contains(&to) && able.count() <= voters.len() / 2
}

/// Only growth during the transfer counts, so a member with a full disk can still be copied.
fn fills_disk(sender: &SnapshotSender, transfer: &SnapshotTransfer) -> bool {
    let Stats { disk_bytes, live_bytes, .. } = sender.stores.stats();
    let obsolete = disk_bytes.saturating_sub(live_bytes);
    let pinned = obsolete.saturating_sub(transfer.obsolete_bytes_min.fetch_min(obsolete, Relaxed));
    pinned >= PINNED_BYTES_MIN && sender.images.free_space.spare() < 2 * PINNED_BYTES_MIN
}
