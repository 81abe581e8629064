//! Serves all watchers of a range from one watcher of the upstream.
//!
//! ```text
//!   upstream watcher ─► Feed (a task) ─► ring ─┬─► ClientStream ─► its watchers
//!                                              └─► ClientStream ─► its watchers
//! ```
//!
//! - A feed (`feed.rs`) is one upstream watcher, on a stream of its own. Its task encodes each
//!   event once (`batch.rs`), adds it to a ring, and wakes the streams that have read all before.
//! - The ring (`ring.rs`) has all events after its floor, and knows how far each stream has read.
//! - A client's stream (`stream.rs`) has no task. It reads the rings when its client has room.
//! - A watcher knows the next revision that it needs, so it can move between the feeds of its range
//!   (`subscriptions.rs`). It gets a further feed if that revision is not in a ring, and returns to
//!   the oldest feed when it has caught up.
//!
//! In etcd before 3.5.8, the answer to a progress request can overtake events. These versions also
//! answer on a stream without watchers, so a feed recognizes them. Their answers move no watcher:
//! it returns to the oldest feed with the next event or periodic progress response.

mod batch;
mod feed;
mod feed_task;
mod request;
mod ring;
mod stream;
mod subscriptions;

use std::sync::Arc;

use futures_util::StreamExt;
use proto::etcdserverpb::{WatchRequest, WatchResponse};
use services::{Caller, Messages, Services, Status, Watch, WatchPiece, async_trait, joined};

use self::feed::FeedTable;
use self::stream::ClientWatchStream;
use crate::counters::Counters;
use crate::upstream::detached;

/// Serves all watchers of a range from one watcher of the upstream. Callers that require a leader
/// share one, and the others share a second one.
///
/// The upstream checks the permission of each new watcher, in a linearizable read. A progress
/// request takes such a read, too, and is answered when all watchers of its stream have all events
/// up to that revision. If an upstream watcher loses its member, it resumes without its clients
/// noticing. If it cannot resume, the streams that use it end with `Unavailable`.
#[must_use]
pub fn merge_watches(services: Services) -> Services {
    merge_watches_counted(services, Arc::default())
}

/// The same as [`merge_watches`], and counts the watchers and responses that it saves.
#[must_use]
pub fn merge_watches_counted(mut services: Services, counters: Arc<Counters>) -> Services {
    services.watch = Arc::new(MergedWatches(Arc::new(FeedTable::new(services.clone(), counters))));
    services
}

struct MergedWatches(Arc<FeedTable>);

#[async_trait]
impl Watch for MergedWatches {
    async fn watch(
        &self,
        caller: &Caller,
        requests: Messages<WatchRequest>,
    ) -> Result<Messages<WatchResponse>, Status> {
        self.watch_spliced(caller, requests).await.map(joined)
    }

    async fn watch_spliced(
        &self,
        caller: &Caller,
        requests: Messages<WatchRequest>,
    ) -> Result<Messages<WatchPiece>, Status> {
        Ok(ClientWatchStream::new(Arc::clone(&self.0), detached(caller), requests).boxed())
    }
}

#[cfg(test)]
mod tests;
