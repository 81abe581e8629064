//! A proxy layer that coalesces watches: all client watchers of a key range share one watcher on
//! the upstream (the API implementation that this layer wraps).
//!
//! ```text
//!   upstream watcher ─► WatchFeed (a task) ─► ring ─┬─► ClientWatchStream ─► its watchers
//!                                                   └─► ClientWatchStream ─► its watchers
//! ```
//!
//! - A *feed* (`feed.rs`) is one upstream watcher, on its own stream. Its task encodes each event
//!   once (`batch.rs`), appends it to a ring buffer, and wakes the client streams that are waiting
//!   for events.
//! - The *ring* (`ring.rs`) holds all events after a revision called its *floor*, and tracks how
//!   far each client stream has read.
//! - A client stream (`stream.rs`) has no task. It reads the rings when it is polled, so it follows
//!   the client's flow control.
//! - Each client watcher tracks the next revision that it needs, so it can move between the feeds
//!   of its range (`subscriptions.rs`). If no ring has that revision, the watcher gets an
//!   additional feed, and moves back to the oldest feed once it has caught up.
//!
//! In etcd before 3.5.8, the response to a progress request can overtake events. A feed detects
//! those versions because they also respond to a progress request on a stream without watchers.
//! With such an upstream, a progress response does not prove that a watcher has caught up. The
//! watcher then moves back to the oldest feed only with the next event or periodic progress
//! notification.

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
use services::{Caller, Messages, Services, Status, Watch, WatchChunk, async_trait, joined};

use self::feed::FeedTable;
use self::stream::ClientWatchStream;
use crate::counters::Counters;
use crate::upstream::detached;

/// Serves all watchers of a range that have the same credentials from one upstream watcher. Callers
/// that require a leader share one upstream watcher, and the other callers share a second one.
///
/// The upstream checks each new watcher's permission with a linearizable read. A progress request
/// also costs one such read, and completes when all watchers on its stream have received all events
/// up to that read's revision. If an upstream watcher loses the connection to its member, it
/// resumes without the clients noticing. If it cannot resume, the client streams that use it end
/// with `Unavailable`.
#[must_use]
pub fn merge_watches(services: Services) -> Services {
    merge_watches_counted(services, Arc::default())
}

/// Like [`merge_watches`], but also records the coalesced watchers and responses in `counters`.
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
    ) -> Result<Messages<WatchChunk>, Status> {
        Ok(ClientWatchStream::new(Arc::clone(&self.0), detached(caller), requests).boxed())
    }
}

#[cfg(test)]
mod tests;
