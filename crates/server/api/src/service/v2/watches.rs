//! Watches of the v2 API. A watch has no event queue: it is a cursor into the v2 store's event
//! history.
//!
//! The history is read from [`Published`], an immutable view of the applied state. A read can fail
//! with a [`Refusal`] (the request is rejected) or a [`Fault`] (a disk or data error).

use std::mem;
use std::sync::Arc;

use budget::Grant;
use futures_util::{StreamExt, stream};
use metrics::Gauge;
use services::Caller;
use services::v2::{Event, Events, Failure, Query};
use state::v2::WatchCursor;
use state::{Fault, Published, Refusal};
use tokio::sync::{Semaphore, watch};
use tokio::task::JoinSet;
use tonic::Status;

use super::permissions::{V2Access, V2Permissions, read_if_permitted};
use crate::admission::stream_termination::StreamEndSignal;
use crate::admission::tenants::WatcherSlot;
use crate::error;
use crate::service::watch::reservations::charge_watcher;
use crate::shared::ApiContext;

/// The memory charged for a watch in addition to its key: its state, and the futures of its
/// response.
const WATCH_BYTES: usize = 2 << 10;

/// A watch that is at most this many events behind reads them on the connection's thread. That is
/// cheaper than a read on the blocking pool, which matters because one write wakes all watches.
const INLINE_EVENTS_MAX: u64 = 16;

/// The maximum number of history scans that run on the blocking pool or are queued for it. Other
/// watches wait for a permit, so a range request is queued behind at most this many scans.
const LONG_READS_MAX: usize = 4;

/// The state shared by all v2 watches of a member.
#[derive(Clone)]
pub(super) struct V2Watchers {
    shared: ApiContext,
    /// The v2 store's index. A v3 write does not change it, and so wakes no v2 watch.
    index: watch::Receiver<u64>,
    open_count: Arc<Gauge>,
    /// Permits for history scans. Each open watch waits for at most one.
    read_permits: Arc<Semaphore>,
}

/// An open watch.
struct V2WatchStream {
    watchers: V2Watchers,
    caller: Caller,
    v3_user: String,
    v2_user: String,
    query: Query,
    cursor: WatchCursor,
    /// The next event to send to the client.
    next_event: Option<Event>,
    end_signal: StreamEndSignal,
    /// Counts this watch against its user's watcher limit.
    _slot: WatcherSlot,
    _memory: Grant,
}

impl V2Watchers {
    /// Spawns a task that tracks the v2 store's index until the last clone of the result is
    /// dropped.
    pub(super) fn new(shared: &ApiContext) -> Self {
        let mut published = shared.keyspace.watch_published();
        let (sender, index) = watch::channel(0_u64);
        tokio::spawn(async move {
            loop {
                let index = published.borrow_and_update().v2_summary().index;
                sender.send_if_modified(|last_index| mem::replace(last_index, index) != index);
                let is_running = tokio::select! {
                    changed = published.changed() => changed.is_ok(),
                    () = sender.closed() => false,
                };
                if !is_running {
                    break;
                }
            }
        });
        let read_permits = Arc::new(Semaphore::new(LONG_READS_MAX));
        Self { shared: shared.clone(), index, open_count: Arc::default(), read_permits }
    }

    /// Returns the number of open watches.
    pub(super) fn count(&self) -> i64 {
        self.open_count.get()
    }

    /// Opens a watch, and returns its events along with the v2 store's current index.
    pub(super) async fn open_watch(
        &self,
        caller: &Caller,
        (v3_user, v2_user): (&str, &str),
        query: &Query,
        wait_index: u64,
    ) -> Result<(Events, u64), Failure> {
        let index = self.shared.keyspace.peek(Published::v2_summary).index;
        let slot = self.shared.acquire_watcher_slot(v3_user)?;
        let bytes = WATCH_BYTES + 2 * query.path.relative().len();
        let memory = charge_watcher(self.shared.handle.memory(), bytes)?;
        self.open_count.add(1);
        let mut watch = V2WatchStream {
            watchers: self.clone(),
            caller: caller.clone(),
            v3_user: v3_user.to_owned(),
            v2_user: v2_user.to_owned(),
            query: query.clone(),
            cursor: WatchCursor::new(query.path.clone(), query.scope, wait_index, index),
            next_event: None,
            end_signal: self.shared.terminator.signal_for(caller),
            _slot: slot,
            _memory: memory,
        };
        // Scan once before responding. If `wait_index` is older than the retained history, the
        // client then gets the error as the response status.
        watch.scan_history().await?;
        Ok((stream::try_unfold(watch, V2WatchStream::next).boxed(), index))
    }

    /// Waits for a permit, and runs `read` on the blocking pool. The read is never rejected, no
    /// matter how many reads are queued.
    async fn read_with_permit<T: Send + 'static>(
        &self,
        read: impl FnOnce(&Published) -> Result<Result<T, Refusal>, Fault> + Send + 'static,
    ) -> Result<T, Status> {
        let read_permits = Arc::clone(&self.read_permits);
        let keyspace = self.shared.keyspace.clone();
        // Read in a separate task, so that a client that stops polling cannot hold on to a permit.
        // Dropping the `JoinSet` aborts the task.
        let mut task = JoinSet::new();
        task.spawn(async move {
            let _permit = read_permits.acquire().await.map_err(|_| host::Error::Stopped)?;
            let reader = keyspace.clone();
            keyspace.read_next(move || read(&reader.published())).await
        });
        let result = task.join_next().await.and_then(Result::ok).ok_or_else(error::stopped)?;
        result.map_err(error::from_read_error)?.map_err(error::from_refusal)
    }
}

impl V2WatchStream {
    /// Waits for the next event. Fails instead if the user has lost the permission to see it.
    async fn next(mut self) -> Result<Option<(Event, Self)>, Failure> {
        loop {
            if let Some(event) = self.next_event.take() {
                let Self { watchers, caller, v3_user, v2_user, query, .. } = &self;
                V2Permissions::current(&watchers.shared, caller, v3_user, v2_user)?
                    .check(V2Access::Read, query)?;
                return Ok(Some((event, self)));
            }
            let next = self.cursor.next_index();
            let index = &mut self.watchers.index;
            let reached = async move { index.wait_for(|index| *index >= next).await.is_ok() };
            let end_status = tokio::select! {
                biased;
                status = self.end_signal.wait() => Some(status),
                is_reached = reached => (!is_reached).then(error::stopped),
            };
            if let Some(status) = end_status {
                return Err(status.into());
            }
            self.scan_history().await?;
        }
    }

    /// Advances the cursor through the history, up to the next matching event.
    async fn scan_history(&mut self) -> Result<(), Failure> {
        let mut cursor = self.cursor.clone();
        let user = self.v3_user.clone();
        let shared = &self.watchers.shared;
        let index = shared.keyspace.peek(Published::v2_summary).index;
        let is_nearly_caught_up = index.saturating_sub(cursor.next_index()) < INLINE_EVENTS_MAX;
        let poll = move |state: &Published| {
            read_if_permitted(state, &user, move |store| Ok((cursor.poll(store)?, cursor)))
        };
        let (event, cursor) = if is_nearly_caught_up {
            shared.read_inline(poll)?
        } else {
            self.watchers.read_with_permit(poll).await?
        };
        self.next_event = event?;
        self.cursor = cursor;
        Ok(())
    }
}

impl Drop for V2WatchStream {
    fn drop(&mut self) {
        self.watchers.open_count.add(-1);
    }
}
