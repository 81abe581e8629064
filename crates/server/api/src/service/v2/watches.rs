//! Watches of the v2 API. Each is a position in the store's history, and has no queue.

use std::mem;
use std::sync::Arc;

use budget::Grant;
use futures_util::{StreamExt, stream};
use metrics::Gauge;
use services::Caller;
use services::v2::{Event, Events, Failure, Query};
use state::v2::Watch;
use state::{Fault, Published, Refusal};
use tokio::sync::{Semaphore, watch};
use tokio::task::JoinSet;
use tonic::Status;

use super::permissions::read_if_permitted;
use crate::admission::stream_termination::StreamEndSignal;
use crate::admission::tenants::WatcherSlot;
use crate::error;
use crate::service::watch::reservations::charge_watcher;
use crate::shared::ApiContext;

/// The memory of a watch besides its key: its state, and the futures of its answer.
const WATCH_BYTES: usize = 2 << 10;

/// A watch that is at most this many events behind reads them on the connection's thread. That is
/// cheaper than a long read, and one write wakes all watches.
const INLINE_EVENTS_MAX: u64 = 16;

/// Long reads of the history that may run or wait for a thread. Other watches wait for their turn,
/// so a range waits behind this many at most.
const LONG_READS_MAX: usize = 4;

/// What the watches of a member share.
#[derive(Clone)]
pub(super) struct V2Watchers {
    shared: ApiContext,
    /// The index of the store. A write of the v3 API does not change it, and so wakes no watch.
    index: watch::Receiver<u64>,
    open_count: Arc<Gauge>,
    /// Permits for long reads. Each open watch waits for one at most.
    read_permits: Arc<Semaphore>,
}

/// An open watch.
struct V2WatchStream {
    watchers: V2Watchers,
    v3_user: String,
    position: Watch,
    /// The event that the client gets next.
    next_event: Option<Event>,
    end: StreamEndSignal,
    /// Counts the watch for the limit of its user.
    _slot: WatcherSlot,
    _memory: Grant,
}

impl V2Watchers {
    /// Follows the index of the store as long as this or a clone exists.
    pub(super) fn new(shared: &ApiContext) -> Self {
        let mut published = shared.handle.watch_published();
        let (sender, index) = watch::channel(0_u64);
        tokio::spawn(async move {
            loop {
                let index = published.borrow_and_update().v2_summary().index;
                sender.send_if_modified(|known| mem::replace(known, index) != index);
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

    /// The number of open watches.
    pub(super) fn count(&self) -> i64 {
        self.open_count.get()
    }

    /// Opens a watch. Also returns the index of the store.
    pub(super) async fn open_watch(
        &self,
        caller: &Caller,
        v3_user: &str,
        query: &Query,
        wait_index: u64,
    ) -> Result<(Events, u64), Failure> {
        let index = self.shared.handle.peek(Published::v2_summary).index;
        let slot = self.shared.acquire_watcher_slot(v3_user)?;
        let bytes = WATCH_BYTES + query.path.relative().len();
        let memory = charge_watcher(self.shared.handle.memory(), bytes)?;
        self.open_count.add(1);
        let mut watch = V2WatchStream {
            watchers: self.clone(),
            v3_user: v3_user.to_owned(),
            position: Watch::new(query.path.clone(), query.scope, wait_index, index),
            next_event: None,
            end: self.shared.terminator.signal_for(caller),
            _slot: slot,
            _memory: memory,
        };
        // An index before the history is reported in the status of the answer.
        watch.scan_history().await?;
        Ok((stream::try_unfold(watch, V2WatchStream::next).boxed(), index))
    }

    /// Waits for a turn, and runs a long read. It is not refused, however many reads wait.
    async fn read_with_permit<T: Send + 'static>(
        &self,
        read: impl FnOnce(&Published) -> Result<Result<T, Refusal>, Fault> + Send + 'static,
    ) -> Result<T, Status> {
        let (read_permits, handle) = (Arc::clone(&self.read_permits), self.shared.handle.clone());
        // A client that stops reading must not keep a turn, so the read has its own task. Dropping
        // the set ends that task.
        let mut task = JoinSet::new();
        task.spawn(async move {
            let _permit = read_permits.acquire().await.map_err(|_| host::Error::Stopped)?;
            let member = handle.clone();
            handle.read_on(move || read(&member.published())).await
        });
        let result = task.join_next().await.and_then(Result::ok).ok_or_else(error::stopped)?;
        result.map_err(error::of_read)?.map_err(error::of_refusal)
    }
}

impl V2WatchStream {
    /// Waits for the next event.
    async fn next(mut self) -> Result<Option<(Event, Self)>, Failure> {
        loop {
            if let Some(event) = self.next_event.take() {
                return Ok(Some((event, self)));
            }
            let (next, index) = (self.position.next_index(), &mut self.watchers.index);
            let reached = async move { index.wait_for(|index| *index >= next).await.is_ok() };
            let ended = tokio::select! {
                biased;
                status = self.end.wait() => Some(status),
                is_reached = reached => (!is_reached).then(error::stopped),
            };
            if let Some(status) = ended {
                return Err(status.into());
            }
            self.scan_history().await?;
        }
    }

    /// Examines the history up to the next matching event.
    async fn scan_history(&mut self) -> Result<(), Failure> {
        let (mut position, user) = (self.position.clone(), self.v3_user.clone());
        let shared = &self.watchers.shared;
        let index = shared.handle.peek(Published::v2_summary).index;
        let is_near = index.saturating_sub(position.next_index()) < INLINE_EVENTS_MAX;
        let poll = move |state: &Published| {
            read_if_permitted(state, &user, move |store| Ok((position.poll(store)?, position)))
        };
        let (found, position) = if is_near {
            shared.read_inline(poll)?
        } else {
            self.watchers.read_with_permit(poll).await?
        };
        (self.next_event, self.position) = (found?, position);
        Ok(())
    }
}

impl Drop for V2WatchStream {
    fn drop(&mut self) {
        self.watchers.open_count.add(-1);
    }
}
