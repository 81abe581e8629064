//! The watchers of one client stream, grouped by the feed (shared upstream watcher) that serves
//! them.
//!
//! Events are delivered in *rounds*: a round takes one update from one feed's ring, and queues it
//! for each watcher of that feed. It pauses while the response queue is full.

use std::collections::{BTreeMap, HashMap, HashSet, VecDeque};
use std::ops::Bound;
use std::sync::Arc;
use std::task::Waker;

use proto::etcdserverpb::ResponseHeader;
use proto::spliced::WatchResponse;
use services::{Caller, Status, refusal};
use tokio::time::Instant;

use super::batch::{ClientWatcher, empty_response};
use super::feed::{FeedTable, WatchFeed, WatchStart};
use super::ring::{FeedEnd, FeedInbox, FeedUpdate};
use crate::keys::KeyRange;

/// A round pauses while this many responses are queued for the client. A larger queue would gain
/// nothing, because resuming the round costs about as much as one response.
pub(super) const RESPONSES_MAX: usize = 64;

/// The watchers of one client stream, and the responses that are queued for them.
pub(super) struct StreamSubscriptions {
    pub(super) feeds: Arc<FeedTable>,
    pub(super) caller: Caller,
    /// The responses that are queued for the client.
    pub(super) responses: VecDeque<WatchResponse>,
    /// The header with the newest revision that the stream has observed or sent.
    pub(super) header: ResponseHeader,
    stream_id: u64,
    /// The IDs of the feeds that have an update for this stream.
    inbox: Arc<FeedInbox>,
    by_feed: HashMap<u64, FeedSubscription>,
    /// The feed ID for each watch ID in use. As in etcd, a compacted watcher keeps its ID until the
    /// client cancels it; its feed is `None`.
    feed_ids: HashMap<i64, Option<u64>>,
    next_watch_id: i64,
    /// The round in progress. No watcher is added or removed during a round.
    round: Option<DeliveryRound>,
    barrier: Option<ProgressBarrier>,
}

struct FeedSubscription {
    feed: Arc<WatchFeed>,
    watchers: BTreeMap<i64, ClientWatcher>,
}

/// The delivery of one update to all watchers of one feed.
struct DeliveryRound {
    feed_id: u64,
    update: FeedUpdate,
    /// The lower bound of the watch IDs that have not received the update yet.
    next_watcher: Bound<i64>,
    started_at: Instant,
}

/// Holds back newer events until all watchers have received the events up to `revision`. A client
/// resumes from the revision of a progress response, so that revision must not be older than any
/// event already sent.
struct ProgressBarrier {
    revision: i64,
    /// The IDs of the feeds that have not reached `revision`.
    lagging_feeds: HashSet<u64>,
}

impl StreamSubscriptions {
    pub(super) fn new(feeds: Arc<FeedTable>, caller: Caller) -> Self {
        Self {
            stream_id: feeds.allocate_id(),
            feeds,
            caller,
            responses: VecDeque::new(),
            header: ResponseHeader::default(),
            inbox: Arc::default(),
            by_feed: HashMap::new(),
            feed_ids: HashMap::new(),
            next_watch_id: 0,
            round: None,
            barrier: None,
        }
    }

    pub(super) fn advance_header(&mut self, header: ResponseHeader) {
        if header.revision >= self.header.revision {
            self.header = header;
        }
    }

    /// Advances the header to the newest revision up to which any feed has all events. Also sends a
    /// progress request on each feed, so that the next call finds a more recent revision.
    pub(super) fn advance_header_from_feeds(&mut self) {
        for FeedSubscription { feed, .. } in self.by_feed.values() {
            self.header.revision = self.header.revision.max(feed.ring.lock().confirmed_revision);
            feed.request_progress();
        }
    }

    /// Adds a watcher under `id`, or under an unused ID if `id` is 0. Returns the ID, or `None` if
    /// it is already in use.
    pub(super) fn add(
        &mut self,
        id: i64,
        watcher: ClientWatcher,
        feed: &Arc<WatchFeed>,
    ) -> Option<i64> {
        let id = match id {
            0 => {
                let free_id =
                    (self.next_watch_id..i64::MAX).find(|id| !self.feed_ids.contains_key(id))?;
                self.next_watch_id = free_id + 1;
                free_id
            }
            id if self.feed_ids.contains_key(&id) => return None,
            id => id,
        };
        self.feeds.counters.client_watchers.add(1);
        self.attach(id, watcher, feed);
        Some(id)
    }

    /// Removes a watcher, and returns whether `id` was in use.
    pub(super) fn remove(&mut self, id: i64) -> bool {
        let Some(feed_id) = self.feed_ids.remove(&id) else { return false };
        if let Some(feed_id) = feed_id {
            self.feeds.counters.client_watchers.subtract(1);
            let watchers = &mut self
                .by_feed
                .get_mut(&feed_id)
                .expect("a watcher's feed must have a subscription")
                .watchers;
            watchers.remove(&id);
            if watchers.is_empty() {
                self.detach(feed_id);
            }
        }
        true
    }

    /// Returns the key range of an arbitrary watcher.
    pub(super) fn any_range(&self) -> Option<KeyRange> {
        self.by_feed.values().next().map(|subscription| subscription.feed.range().clone())
    }

    pub(super) fn is_empty(&self) -> bool {
        self.by_feed.is_empty()
    }

    /// Returns whether the stream has watchers, and none of them has a future start revision.
    pub(super) fn have_all_started(&self) -> bool {
        let mut watchers = self.by_feed.values().flat_map(|it| it.watchers.values());
        !self.is_empty() && watchers.all(|it| it.start_revision <= self.header.revision)
    }

    /// Holds back the events after the stream's current revision, and returns whether all watchers
    /// have reached that revision.
    pub(super) fn hold_at_barrier(&mut self) -> bool {
        let revision = self.header.revision;
        if self.barrier.as_ref().is_none_or(|barrier| barrier.revision < revision) {
            self.by_feed
                .values()
                .for_each(|subscription| subscription.feed.notify_until(self.stream_id, revision));
            let lagging_feeds = self.by_feed.keys().copied().collect();
            self.barrier = Some(ProgressBarrier { revision, lagging_feeds });
        }
        self.barrier.as_ref().is_some_and(|barrier| barrier.lagging_feeds.is_empty())
    }

    /// Removes the barrier, and wakes the stream to deliver the events that were held back.
    pub(super) fn release_barrier(&mut self) {
        self.barrier = None;
        self.by_feed
            .values()
            .for_each(|subscription| subscription.feed.notify_until(self.stream_id, 0));
    }

    /// Queues, for each watcher, the revision from which it can resume on another stream, if the
    /// caller needs that. Must not be called during a round.
    pub(super) fn queue_resume_points(&mut self) {
        if !self.caller.wants_resume_points && !self.caller.moves_streams {
            return;
        }
        for FeedSubscription { feed, watchers } in self.by_feed.values() {
            let revision = feed.ring.lock().delivered_revision(self.stream_id);
            let started = watchers.iter().filter(|(_, watcher)| watcher.next_revision <= revision);
            self.responses.extend(started.map(|(id, _)| WatchResponse {
                cancel_reason: proto::RESUME_POINT.to_owned(),
                ..empty_response(*id, ResponseHeader { revision, ..self.header })
            }));
        }
    }

    pub(super) fn is_in_round(&self) -> bool {
        self.round.is_some()
    }

    /// Starts a round with the next feed that has an update. Returns `false` if there is none; the
    /// next update then wakes `waker`.
    pub(super) fn begin_round(&mut self, waker: &Waker) -> bool {
        let limit = self.barrier.as_ref().map_or(i64::MAX, |barrier| barrier.revision);
        while let Some(feed_id) = self.inbox.pop(waker) {
            if let Some(subscription) = self.by_feed.get(&feed_id) {
                let update = subscription.feed.ring.lock().take_update(self.stream_id, limit);
                let last_event_revision = update.batches.last().map(|batch| batch.last_revision);
                if let Some(revision) = update
                    .has_progress_notify
                    .then_some(update.reached.revision)
                    .or(last_event_revision)
                {
                    self.advance_header(ResponseHeader { revision, ..update.reached });
                }
                let next_watcher = Bound::Unbounded;
                let started_at = Instant::now();
                self.round = Some(DeliveryRound { feed_id, update, next_watcher, started_at });
                return true;
            }
        }
        false
    }

    /// Continues the current round until it completes or the response queue is full.
    ///
    /// # Errors
    ///
    /// Fails if the feed has failed. The responses already queued must be sent before the error.
    pub(super) fn continue_round(&mut self) -> Result<(), Status> {
        let Some(mut round) = self.round.take() else { return Ok(()) };
        let subscription =
            self.by_feed.get_mut(&round.feed_id).expect("watchers are not removed during a round");
        let mut shared_count = 0;
        let mut is_complete = true;
        for (&id, watcher) in
            subscription.watchers.range_mut((round.next_watcher, Bound::Unbounded))
        {
            if self.responses.len() >= RESPONSES_MAX {
                round.next_watcher = Bound::Included(id);
                is_complete = false;
                break;
            }
            for batch in &round.update.batches {
                let is_sent =
                    watcher.queue_events(id, batch, round.started_at, &mut self.responses);
                shared_count += usize::from(is_sent && batch.mark_sent());
            }
            if round.update.has_progress_notify {
                watcher.queue_progress(
                    id,
                    round.update.reached,
                    round.started_at,
                    &mut self.responses,
                );
            }
        }
        self.feeds.counters.shared_responses.add(shared_count);
        if is_complete {
            return self.end_round(round.feed_id, round.update);
        }
        self.round = Some(round);
        Ok(())
    }

    fn end_round(&mut self, feed_id: u64, update: FeedUpdate) -> Result<(), Status> {
        if let Some(barrier) = &mut self.barrier
            && update.reached.revision >= barrier.revision
        {
            barrier.lagging_feeds.remove(&feed_id);
        }
        match update.end {
            Some(FeedEnd::Failed(status)) => return Err(status),
            // As on a member, the stream ends if it has no other watchers.
            Some(FeedEnd::Denied(status)) if self.by_feed.len() == 1 => return Err(status),
            Some(FeedEnd::Denied(status)) => self.cancel_denied(feed_id, &status),
            Some(FeedEnd::Lagged(next)) => self.move_to_other_feeds(feed_id, next),
            Some(FeedEnd::Compacted(revision)) => self.cancel_compacted(feed_id, revision),
            None => {
                // If an older feed of the same range can serve these watchers, move them there, so
                // that this feed can close.
                let received_revision = update.confirmed_revision.min(update.reached.revision);
                if let Some(older) = self.by_feed[&feed_id].feed.find_older(received_revision) {
                    for (id, mut watcher) in self.detach(feed_id).watchers {
                        watcher.next_revision = watcher.next_revision.max(received_revision + 1);
                        self.attach(id, watcher, &older);
                    }
                }
            }
        }
        Ok(())
    }

    /// Cancels the watchers of a feed whose user has lost the permission.
    fn cancel_denied(&mut self, feed_id: u64, status: &Status) {
        for id in self.detach(feed_id).watchers.into_keys() {
            self.feed_ids.remove(&id);
            self.feeds.counters.client_watchers.subtract(1);
            self.responses.push_back(WatchResponse {
                canceled: true,
                cancel_reason: refusal::denied(status),
                ..empty_response(id, self.header)
            });
        }
    }

    /// Cancels the watchers of a feed as compacted.
    fn cancel_compacted(&mut self, feed_id: u64, compact_revision: i64) {
        let header = ResponseHeader { revision: 0, ..self.header };
        for id in self.detach(feed_id).watchers.into_keys() {
            self.feed_ids.insert(id, None);
            self.feeds.counters.client_watchers.subtract(1);
            let canceled =
                WatchResponse { canceled: true, compact_revision, ..empty_response(id, header) };
            self.responses.push_back(canceled);
        }
    }

    /// Moves the watchers of `feed`, which have received all events before revision `next`, to
    /// other feeds.
    fn move_to_other_feeds(&mut self, feed: u64, next: i64) {
        let FeedSubscription { feed, watchers } = self.detach(feed);
        let cluster_revision =
            feed.ring.lock().confirmed_revision.max(self.header.revision).max(next - 1);
        let mut watchers: Vec<_> = watchers.into_iter().collect();
        // Start with the watcher that is furthest behind, so that its feed can serve all the
        // others.
        watchers.sort_by_key(|(_, watcher)| watcher.next_revision);
        for (id, mut watcher) in watchers {
            watcher.next_revision = watcher.next_revision.max(next);
            let start = WatchStart::At { next: watcher.next_revision, cluster_revision };
            let (new_feed, _) = self.feeds.find_or_open(&self.caller, feed.range(), start);
            self.attach(id, watcher, &new_feed);
        }
    }

    fn attach(&mut self, id: i64, watcher: ClientWatcher, feed: &Arc<WatchFeed>) {
        feed.ring.lock().join(self.stream_id, &self.inbox, watcher.next_revision);
        if let Some(barrier) = &mut self.barrier {
            barrier.lagging_feeds.insert(feed.id);
            feed.notify_until(self.stream_id, barrier.revision);
        }
        let new_subscription =
            || FeedSubscription { feed: Arc::clone(feed), watchers: BTreeMap::new() };
        self.by_feed.entry(feed.id).or_insert_with(new_subscription).watchers.insert(id, watcher);
        self.feed_ids.insert(id, Some(feed.id));
    }

    fn detach(&mut self, feed_id: u64) -> FeedSubscription {
        let subscription =
            self.by_feed.remove(&feed_id).expect("the stream must be subscribed to the feed");
        subscription.feed.ring.lock().leave(self.stream_id);
        if let Some(barrier) = &mut self.barrier {
            barrier.lagging_feeds.remove(&feed_id);
        }
        subscription
    }
}

impl Drop for StreamSubscriptions {
    fn drop(&mut self) {
        for subscription in self.by_feed.values() {
            subscription.feed.ring.lock().leave(self.stream_id);
            self.feeds.counters.client_watchers.subtract(subscription.watchers.len());
        }
    }
}
