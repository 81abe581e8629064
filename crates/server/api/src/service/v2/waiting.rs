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

use super::rights::permitted;
use crate::admission::stream_termination::StreamEnd;
use crate::admission::tenants::WatcherPlace;
use crate::error;
use crate::service::watch::places::charge_watcher;
use crate::shared::Shared;

/// The memory of a watch besides its key: its state, and the futures of its answer.
const WATCH_BYTES: usize = 2 << 10;

/// A watch that is at most this many events behind reads them on the connection's thread. That is
/// cheaper than a long read, and one write wakes all watches.
const GLANCED_EVENTS_MAX: u64 = 16;

/// Long reads of the history that may run or wait for a thread. Other watches wait for their turn,
/// so a range waits behind this many at most.
const LONG_READS_MAX: usize = 4;

/// What the watches of a member share.
#[derive(Clone)]
pub(super) struct Watchers {
    service: Shared,
    /// The index of the store. A write of the v3 API does not change it, and so wakes no watch.
    index: watch::Receiver<u64>,
    open: Arc<Gauge>,
    /// Permits for long reads. Each open watch waits for one at most.
    turns: Arc<Semaphore>,
}

/// An open watch.
struct Waiting {
    all: Watchers,
    v3_user: String,
    position: Watch,
    /// The event that the client gets next.
    found: Option<Event>,
    end: StreamEnd,
    /// Counts the watch for the limit of its user.
    _place: WatcherPlace,
    _memory: Grant,
}

impl Watchers {
    /// Follows the index of the store as long as this or a clone exists.
    pub(super) fn new(service: &Shared) -> Self {
        let mut published = service.handle.watch_published();
        let (sender, index) = watch::channel(0_u64);
        tokio::spawn(async move {
            loop {
                let index = published.borrow_and_update().v2_summary().index;
                sender.send_if_modified(|known| mem::replace(known, index) != index);
                let goes_on = tokio::select! {
                    changed = published.changed() => changed.is_ok(),
                    () = sender.closed() => false,
                };
                if !goes_on {
                    break;
                }
            }
        });
        let turns = Arc::new(Semaphore::new(LONG_READS_MAX));
        Self { service: service.clone(), index, open: Arc::default(), turns }
    }

    /// The number of open watches.
    pub(super) fn count(&self) -> i64 {
        self.open.get()
    }

    /// Opens a watch. Also returns the index of the store.
    pub(super) async fn begin(
        &self,
        caller: &Caller,
        v3_user: &str,
        query: &Query,
        wait_index: u64,
    ) -> Result<(Events, u64), Failure> {
        let index = self.service.handle.peek(Published::v2_summary).index;
        let place = self.service.count_watcher(v3_user)?;
        let bytes = WATCH_BYTES + query.path.relative().len();
        let memory = charge_watcher(self.service.handle.memory(), bytes)?;
        self.open.add(1);
        let mut waiting = Waiting {
            all: self.clone(),
            v3_user: v3_user.to_owned(),
            position: Watch::new(query.path.clone(), query.scope, wait_index, index),
            found: None,
            end: self.service.terminator.of(caller),
            _place: place,
            _memory: memory,
        };
        // An index before the history is reported in the status of the answer.
        waiting.examine().await?;
        Ok((stream::try_unfold(waiting, Waiting::next).boxed(), index))
    }

    /// Waits for a turn, and runs a long read. It is not refused, however many reads wait.
    async fn read_in_turn<T: Send + 'static>(
        &self,
        read: impl FnOnce(&Published) -> Result<Result<T, Refusal>, Fault> + Send + 'static,
    ) -> Result<T, Status> {
        let (turns, handle) = (Arc::clone(&self.turns), self.service.handle.clone());
        // A client that stops reading must not keep a turn, so the read has its own task. Dropping
        // the set ends that task.
        let mut task = JoinSet::new();
        task.spawn(async move {
            let _turn = turns.acquire().await.map_err(|_| host::Error::Stopped)?;
            let member = handle.clone();
            handle.read_on(move || read(&member.published())).await
        });
        let answer = task.join_next().await.and_then(Result::ok).ok_or_else(error::stopped)?;
        answer.map_err(error::of_read)?.map_err(error::of_refusal)
    }
}

impl Waiting {
    /// Waits for the next event.
    async fn next(mut self) -> Result<Option<(Event, Self)>, Failure> {
        loop {
            if let Some(event) = self.found.take() {
                return Ok(Some((event, self)));
            }
            let (next, index) = (self.position.next_index(), &mut self.all.index);
            let reached = async move { index.wait_for(|index| *index >= next).await.is_ok() };
            let ended = tokio::select! {
                biased;
                status = self.end.wait() => Some(status),
                is_reached = reached => (!is_reached).then(error::stopped),
            };
            if let Some(status) = ended {
                return Err(status.into());
            }
            self.examine().await?;
        }
    }

    /// Examines the history up to the next matching event.
    async fn examine(&mut self) -> Result<(), Failure> {
        let (mut position, user) = (self.position.clone(), self.v3_user.clone());
        let service = &self.all.service;
        let index = service.handle.peek(Published::v2_summary).index;
        let is_near = index.saturating_sub(position.next_index()) < GLANCED_EVENTS_MAX;
        let poll = move |state: &Published| {
            permitted(state, &user, move |store| Ok((position.poll(store)?, position)))
        };
        let (found, position) =
            if is_near { service.glance(poll)? } else { self.all.read_in_turn(poll).await? };
        (self.found, self.position) = (found?, position);
        Ok(())
    }
}

impl Drop for Waiting {
    fn drop(&mut self) {
        self.all.open.add(-1);
    }
}
