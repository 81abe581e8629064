//! The hub, which owns all streams and watchers.

use alloc::collections::{BTreeMap, BTreeSet, VecDeque};
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::mem;
use core::ops::Bound;
use core::time::Duration;

use bytes::Bytes;
use mvcc::{Changes, Interval, LargeRevision, Snapshot};
use units::{Revision, Time, planted};

use crate::matching::Matching;
use crate::ring::Ring;
use crate::scans::{Scans, Turn};
use crate::stored::KeptSnapshots;
use crate::stream::Stream;
use crate::watcher::{Phase, Watcher, WatcherKey};
use crate::{
    Body, Create, Effect, Event, LazyResponse, ReadOutcome, Refusal, Response, RevisionEvents,
    Span, StoredEvents, StreamId, WatchId,
};

/// Bytes of events after which a catch-up response ends, at the end of a revision. This is large
/// enough to be efficient, and small enough that several responses fit into a stream's queue.
pub(crate) const CATCH_UP_BYTES_MAX: usize = 1 << 20;

/// The watcher id of responses that belong to no watcher, or to all watchers of a stream.
const NO_WATCHER: WatchId = WatchId(-1);

/// The options of a hub.
#[derive(Clone, Copy, Debug)]
pub struct Config {
    /// Bytes of recent changes that are kept in memory for watchers that are slightly behind.
    pub ring_bytes_max: usize,
    /// The interval between progress responses. Up to a tenth of it is added at random, so that the
    /// hub does not serve all streams at the same time.
    pub progress_every: Duration,
    /// The seed for the random delays.
    pub seed: u64,
}

/// All streams and watchers. The crate's documentation lists the invariants.
///
/// After each call, call [`poll`](Self::poll) until it returns `None`. Between other calls, when
/// there is time, call [`catch_up`](Self::catch_up) until it returns `false`.
#[derive(Debug)]
pub struct Hub {
    config: Config,
    /// The newest revision that the state machine has reported.
    revision: Revision,
    /// The lowest revision that can be read.
    compacted: Revision,
    ring: Ring,
    streams: BTreeMap<StreamId, Stream>,
    watchers: BTreeMap<WatcherKey, Watcher>,
    /// The watchers that have not ended, by the keys that they watch.
    matching: Matching,
    /// Watchers that are behind and whose stream has room. Some of them may have been canceled or
    /// have caught up since they were added.
    behind: VecDeque<WatcherKey>,
    scans: Scans,
    kept: KeptSnapshots,
    /// Streams by the time of their next progress responses.
    ticks: BTreeSet<(Time, StreamId)>,
    random: u64,
    effects: VecDeque<Effect>,
}

/// How many streams and watchers there are.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct WatcherCounts {
    /// The open streams.
    pub streams: usize,
    /// The watchers of all streams.
    pub watchers: usize,
    /// The watchers that have not received all events yet.
    pub behind: usize,
}

impl Hub {
    /// Creates a hub without watchers for a store at this revision. `compacted` is the lowest
    /// revision that can be read.
    #[must_use]
    pub fn new(config: Config, revision: Revision, compacted: Revision) -> Self {
        Self {
            config,
            revision,
            compacted,
            ring: Ring::new(config.ring_bytes_max),
            streams: BTreeMap::new(),
            watchers: BTreeMap::new(),
            matching: Matching::default(),
            behind: VecDeque::new(),
            scans: Scans::default(),
            kept: KeptSnapshots::default(),
            ticks: BTreeSet::new(),
            // The state of xorshift must not be 0.
            random: config.seed | 1,
            effects: VecDeque::new(),
        }
    }

    /// Continues with a store whose history is another one. Its revisions can be lower, so a client
    /// that resumed would miss events. All watchers therefore end as compacted.
    pub fn reset(&mut self, revision: Revision, compacted: Revision) {
        // Clients recognize a compaction by a revision above 0. No event has a lower one than 1.
        (self.revision, self.compacted) = (revision, compacted.max(Revision(1)));
        self.ring.clear();
        self.kept = KeptSnapshots::default();
        let open = self.watchers.iter().filter(|(_, one)| !matches!(one.phase, Phase::Ended));
        for key in open.map(|(key, _)| *key).collect::<Vec<_>>() {
            self.end(key);
        }
    }

    /// Handles an event.
    pub fn handle(&mut self, now: Time, event: Event) {
        match event {
            Event::Cancel { stream, id } => self.cancel(stream, id),
            Event::Changed { changes } => changes.into_iter().for_each(|one| self.changed(one)),
            Event::Close { stream } => self.close(stream),
            Event::Compacted { revision } => self.compacted = self.compacted.max(revision),
            Event::Create { stream, create } => self.create(now, stream, create),
            Event::Open { stream } => {
                let former = self.streams.insert(stream, Stream::default());
                assert!(former.is_none(), "a stream id must not be reused");
            }
            Event::Progress { stream } => self.progress(stream),
            Event::ReadDone { token, outcome } => self.read_done(token, outcome),
            Event::Restored { revision, compacted } => self.restored(revision, compacted),
            Event::Taken { stream, cost } => self.taken(stream, cost),
            Event::Unlisted { unlisted, snapshot } => self.unlisted(now, &unlisted, snapshot),
        }
    }

    /// The time at which to call [`handle_timeout`](Self::handle_timeout) next.
    #[must_use]
    pub fn deadline(&self) -> Option<Time> {
        self.ticks.first().map(|(at, _)| *at).into_iter().chain(self.kept.deadline()).min()
    }

    /// Sends the progress responses that are due to watchers that have had no events, and releases
    /// old snapshots.
    pub fn handle_timeout(&mut self, now: Time) {
        self.kept.release_expired(now);
        while let Some((_, id)) = self.ticks.first().copied().filter(|(at, _)| *at <= now) {
            self.ticks.pop_first();
            let names: Vec<WatchId> = match self.streams.get_mut(&id) {
                Some(stream) => {
                    stream.progress_at = None;
                    stream.watchers.iter().copied().collect()
                }
                None => continue,
            };
            self.arm(now, id);
            names.into_iter().for_each(|name| self.tick((id, name)));
        }
    }

    /// The next effect to execute.
    pub fn poll(&mut self) -> Option<Effect> {
        self.effects.pop_front()
    }

    /// Lets watchers that are behind catch up by one step. Returns `false` if no watcher can
    /// continue at the moment. A step is bounded, so it can run between two changes.
    pub fn catch_up(&mut self) -> bool {
        let (served, stepped) = (self.step_in_scanned(), self.step_behind());
        self.kept.release_unused();
        let watchers = &self.watchers;
        let read = self.scans.begin(self.revision, |turn| waiting_for(watchers, turn));
        let has_begun = read.is_some();
        self.effects.extend(read.map(Effect::Read));
        served || stepped || has_begun
    }

    /// The numbers of streams and watchers, for metrics. This looks at every watcher.
    #[must_use]
    pub fn counts(&self) -> WatcherCounts {
        let is_behind = |watcher: &&Watcher| {
            matches!(watcher.phase, Phase::Behind { .. } | Phase::Reading { .. })
        };
        WatcherCounts {
            streams: self.streams.len(),
            watchers: self.watchers.len(),
            behind: self.watchers.values().filter(is_behind).count(),
        }
    }

    fn create(&mut self, now: Time, id: StreamId, create: Create) {
        let Some(stream) = self.streams.get_mut(&id) else {
            return;
        };
        let refuse = |refusal| Body::Refused(refusal);
        if create.start < Revision(0) {
            return self.deliver(id, NO_WATCHER, refuse(Refusal::NegativeStart));
        }
        let Some(interval) = interval(&create) else {
            return self.deliver(id, NO_WATCHER, refuse(Refusal::EmptyRange));
        };
        let Some(name) = stream.name(create.id) else {
            return self.deliver(id, NO_WATCHER, refuse(Refusal::DuplicateId));
        };
        stream.watchers.insert(name);
        self.matching.insert(&interval, (id, name));
        let phase = match create.start {
            Revision(0) => Phase::Live { from: self.revision.next() },
            start if start > self.revision => Phase::Live { from: start },
            start => Phase::Behind { next: start },
        };
        let watcher = Watcher {
            interval,
            filters: create.filters,
            previous: create.previous,
            progress: create.progress,
            fragment: create.fragment,
            start: create.start,
            phase,
            quiet: true,
            kept: Vec::new(),
        };
        self.watchers.insert((id, name), watcher);
        self.deliver(id, name, Body::Created);
        if create.progress {
            self.arm(now, id);
        }
        if matches!(phase, Phase::Behind { .. }) {
            self.behind.push_back((id, name));
        }
    }

    fn cancel(&mut self, id: StreamId, name: WatchId) {
        let Some(stream) = self.streams.get_mut(&id) else {
            return;
        };
        if !stream.watchers.remove(&name) {
            return;
        }
        stream.waiting.remove(&name);
        let watcher = self.watchers.remove(&(id, name)).expect("a name in use has a watcher");
        self.matching.remove(&watcher.interval, (id, name));
        self.deliver(id, name, Body::Canceled);
    }

    fn close(&mut self, id: StreamId) {
        let Some(stream) = self.streams.remove(&id) else {
            return;
        };
        if let Some(at) = stream.progress_at {
            self.ticks.remove(&(at, id));
        }
        for name in stream.watchers {
            let watcher = self.watchers.remove(&(id, name)).expect("a name in use has a watcher");
            self.matching.remove(&watcher.interval, (id, name));
        }
    }

    fn taken(&mut self, id: StreamId, cost: usize) {
        let Some(stream) = self.streams.get_mut(&id) else {
            return;
        };
        stream.taken(cost);
        if stream.has_room() {
            // There may be room for only some of the watchers. `catch_up` checks that again for
            // each.
            let waiting = mem::take(&mut stream.waiting);
            self.behind.extend(waiting.into_iter().map(|name| (id, name)));
        }
    }

    /// Delivers the changes of a new revision to all live watchers that they concern.
    fn changed(&mut self, changes: Arc<Changes>) {
        assert!(changes.revision > self.revision, "changes must be in order");
        self.revision = changes.revision;
        self.ring.push(changes.clone());
        let mut concerned: Vec<WatcherKey> = Vec::new();
        for event in &changes.events {
            self.matching.visit(&event.key, &mut |watcher| concerned.push(watcher));
        }
        // A command may change several keys of a watcher, which must get them in one response.
        concerned.sort_unstable();
        concerned.dedup();
        for key in concerned {
            self.tell(key, &changes);
        }
    }

    /// Delivers the newest revision to a watcher, if the watcher is live and has started. If its
    /// stream has no room, the watcher falls behind.
    fn tell(&mut self, key: WatcherKey, changes: &Arc<Changes>) {
        let watcher = self.watchers.get_mut(&key).expect("a matched watcher exists");
        if !matches!(watcher.phase, Phase::Live { from } if from <= changes.revision) {
            return;
        }
        let Some(picked) = watcher.pick(changes) else {
            return;
        };
        // The events are not kept for a watcher that waits, so a slow client takes no more memory.
        // The watcher reads them again once its stream has room.
        if self.has_room_or_waits(key, changes.revision) {
            self.deliver_events(key, [picked].to_vec());
        }
    }

    /// Handles a revision whose events are only in the engine. Live watchers that it may concern
    /// read it from there.
    fn unlisted(&mut self, now: Time, unlisted: &LargeRevision, snapshot: Snapshot) {
        let LargeRevision { revision, lowest, highest } = unlisted;
        assert_eq!(*revision, self.revision.next(), "changes must be without gaps");
        self.revision = *revision;
        self.ring.clear();
        let snapshot = self.kept.keep(now, snapshot);
        for (key, Watcher { interval, phase, kept, .. }) in &mut self.watchers {
            let overlaps =
                interval.contains(lowest) || (lowest..=highest).contains(&interval.start());
            if overlaps && matches!(*phase, Phase::Live { from } if from <= *revision) {
                *phase = Phase::Behind { next: *revision };
                self.behind.push_back(*key);
            } else if kept.is_empty() {
                continue;
            }
            kept.retain(|former| former.strong_count() > 0);
            kept.push(snapshot.clone());
        }
    }

    /// Lets the next watcher that is behind catch up by one step. Those that need the engine join
    /// its queue on the way. Returns `false` if no other watcher can continue.
    fn step_behind(&mut self) -> bool {
        while let Some(key) = self.behind.pop_front() {
            let Some(Watcher { phase: Phase::Behind { next }, .. }) = self.watchers.get(&key)
            else {
                continue;
            };
            let next = *next;
            if !self.has_room_or_waits(key, next) {
                continue;
            }
            if next > self.revision {
                self.set(key, Phase::Live { from: next });
            } else if self.is_compacted_for(key, next) {
                self.end(key);
            } else if self.ring.reaches(next) {
                let (picked, stopped) = self.watchers[&key].pick_step(self.ring.from(next));
                self.caught_up(key, picked, stopped.unwrap_or(self.revision));
            } else {
                let token = self.scans.push(key, next);
                self.set(key, Phase::Reading { token });
                continue;
            }
            return true;
        }
        false
    }

    /// Lets the next watcher of the last read catch up by one step. Returns `false` if there is
    /// none.
    fn step_in_scanned(&mut self) -> bool {
        let Some(turn) = self.scans.scanned().and_then(|scanned| scanned.turns.front().copied())
        else {
            return false;
        };
        let Turn { key, next, .. } = turn;
        let is_served =
            waiting_for(&self.watchers, &turn).is_some() && self.has_room_or_waits(key, next);
        let scanned = self.scans.scanned().expect("the watcher still needs the result");
        scanned.turns.pop_front();
        if !is_served {
            return true;
        }
        if let Some(span) = scanned.spans.remove(&turn.token) {
            self.deliver_stored(key, next, span);
            return true;
        }
        let first = scanned.changes.partition_point(|changes| changes.revision < next);
        let through = scanned.through;
        match self.watchers[&key].pick_step(scanned.changes[first..].iter()) {
            (picked, None) => self.caught_up(key, picked, through),
            (picked, Some(stopped)) => {
                scanned.turns.push_back(Turn { next: stopped.next(), ..turn });
                self.deliver_events(key, picked);
            }
        }
        true
    }

    /// Delivers a large revision, which the watcher's stream reads from the engine.
    fn deliver_stored(&mut self, key: WatcherKey, revision: Revision, span: Span) {
        let watcher = &self.watchers[&key];
        if revision < self.compacted && watcher.kept_with(revision).is_none() {
            return self.end(key);
        }
        self.send(key, Vec::new(), Some(Arc::new(watcher.stored_events(revision, span))));
        self.caught_up(key, Vec::new(), revision);
    }

    /// Whether a compaction ends a watcher that needs this revision. A watcher that is behind only
    /// because of an unlisted revision would be live in etcd, so it continues if it can.
    fn is_compacted_for(&self, key: WatcherKey, next: Revision) -> bool {
        let watcher = &self.watchers[&key];
        let is_in_ring = !watcher.kept.is_empty() && self.ring.reaches(next);
        next < self.compacted && !is_in_ring && watcher.kept_with(next).is_none()
    }

    /// Whether the stream of a watcher has room. If not, the watcher waits for it, and then
    /// continues with the revision `next`.
    fn has_room_or_waits(&mut self, key: WatcherKey, next: Revision) -> bool {
        let stream = self.streams.get_mut(&key.0).expect("a watcher's stream is open");
        if stream.has_room() {
            return true;
        }
        stream.waiting.insert(key.1);
        self.set(key, Phase::Behind { next });
        false
    }

    fn read_done(&mut self, token: u64, outcome: ReadOutcome) {
        let compacted = match outcome {
            ReadOutcome::Compacted { revision } => revision,
            ReadOutcome::Changes { .. } | ReadOutcome::Large { .. } => self.compacted,
        };
        for turn in self.scans.end(token, outcome) {
            // After a reset no watcher waits for the read, whose revision is of another history.
            if waiting_for(&self.watchers, &turn).is_none() {
                continue;
            }
            self.compacted = self.compacted.max(compacted);
            if self.is_compacted_for(turn.key, turn.next) {
                self.end(turn.key);
            } else {
                self.set(turn.key, Phase::Behind { next: turn.next });
                self.behind.push_back(turn.key);
            }
        }
    }

    /// Delivers the picked events, after which the watcher has received everything up to `through`.
    fn caught_up(&mut self, key: WatcherKey, picked: Vec<RevisionEvents>, through: Revision) {
        self.deliver_events(key, picked);
        if through >= self.revision {
            let from = through.next();
            let from = if planted!(LostWatchEvent) { from.next() } else { from };
            self.set(key, Phase::Live { from });
        } else {
            // The step was limited, or new revisions have come during the read.
            self.set(key, Phase::Behind { next: through.next() });
            self.behind.push_back(key);
        }
    }

    /// Ends a watcher whose next revision is compacted. Its id stays in use until the client
    /// cancels it.
    fn end(&mut self, key: WatcherKey) {
        self.set(key, Phase::Ended);
        self.matching.remove(&self.watchers[&key].interval, key);
        self.deliver(key.0, key.1, Body::Compacted { revision: self.compacted });
    }

    /// Handles the replacement of the store by a snapshot. The ring is cleared, because changes are
    /// missing between its content and the snapshot.
    fn restored(&mut self, revision: Revision, compacted: Revision) {
        // Only wrong data can be ahead of a snapshot. Its history ends here, as after a repair.
        if revision < self.revision || compacted.max(Revision(1)) < self.compacted {
            return self.reset(revision, compacted);
        }
        // Live watchers have received everything up to the revision before the snapshot.
        let next = self.revision.next();
        (self.revision, self.compacted) = (revision, self.compacted.max(compacted));
        self.ring.clear();
        self.kept = KeptSnapshots::default();
        for (key, watcher) in &mut self.watchers {
            let Phase::Live { from } = watcher.phase else {
                continue;
            };
            let next = from.max(next);
            if next <= revision {
                watcher.phase = Phase::Behind { next };
                self.behind.push_back(*key);
            }
        }
    }

    /// Answers a request for progress only if every watcher of the stream has received all events.
    /// If the stream has no room, the request is dropped as in etcd, and the client asks again.
    fn progress(&mut self, id: StreamId) {
        let Some(stream) = self.streams.get(&id) else {
            return;
        };
        let synced = |name: &WatchId| self.watchers[&(id, *name)].is_synced(self.revision);
        if stream.has_room() && !stream.watchers.is_empty() && stream.watchers.iter().all(synced) {
            self.deliver(id, NO_WATCHER, Body::Progress);
        }
    }

    fn tick(&mut self, key: WatcherKey) {
        let revision = self.revision;
        let watcher = self.watchers.get_mut(&key).expect("a name in use has a watcher");
        let quiet = mem::replace(&mut watcher.quiet, true);
        let told = quiet && watcher.progress && watcher.is_synced(revision);
        if told && self.streams[&key.0].has_room() {
            self.deliver(key.0, key.1, Body::Progress);
        }
    }

    /// Sets the time of the stream's next progress responses, unless it is already set.
    fn arm(&mut self, now: Time, id: StreamId) {
        let every = self.config.progress_every;
        // Marsaglia's xorshift is good enough to spread streams over time.
        self.random ^= self.random << 13;
        self.random ^= self.random >> 7;
        self.random ^= self.random << 17;
        let stream = self.streams.get_mut(&id).expect("progress is for open streams");
        if stream.progress_at.is_none() {
            let permille = u32::try_from(self.random % 100).expect("a remainder below 100");
            let at = now + every + every * permille / 1_000;
            stream.progress_at = Some(at);
            self.ticks.insert((at, id));
        }
    }

    fn set(&mut self, key: WatcherKey, phase: Phase) {
        let watcher = self.watchers.get_mut(&key).expect("the watcher exists");
        watcher.phase = phase;
        if matches!(phase, Phase::Ended | Phase::Live { .. }) {
            watcher.kept = Vec::new();
        }
    }

    /// Delivers events, if there are any. The response carries the store's revision. If these are
    /// live events, that is also their own revision.
    fn deliver_events(&mut self, key: WatcherKey, picked: Vec<RevisionEvents>) {
        if !picked.is_empty() {
            self.send(key, picked, None);
        }
    }

    fn send(
        &mut self,
        key: WatcherKey,
        picked: Vec<RevisionEvents>,
        stored: Option<Arc<StoredEvents>>,
    ) {
        let watcher = self.watchers.get_mut(&key).expect("the watcher exists");
        watcher.quiet = false;
        let body = Body::Events(watcher.delivery(picked));
        let response = Response { id: key.1, revision: self.revision, body };
        self.enqueue(key.0, LazyResponse { response, stored });
    }

    fn deliver(&mut self, id: StreamId, name: WatchId, body: Body) {
        let revision = match body {
            // etcd's notice has no revision either.
            Body::Compacted { .. } => Revision(0),
            _ => self.revision,
        };
        self.enqueue(id, Response { id: name, revision, body }.into());
    }

    fn enqueue(&mut self, id: StreamId, lazy: LazyResponse) {
        let stream = self.streams.get_mut(&id).expect("responses are for open streams");
        stream.delivered(lazy.response.cost());
        self.effects.push_back(Effect::Deliver { stream: id, response: lazy });
    }
}

/// The watcher of a turn, unless it has ended or was canceled since.
fn waiting_for<'a>(
    watchers: &'a BTreeMap<WatcherKey, Watcher>,
    turn: &Turn,
) -> Option<&'a Watcher> {
    watchers.get(&turn.key).filter(|watcher| watcher.phase == Phase::Reading { token: turn.token })
}

/// The interval that a request asks for. It follows the rules of range requests, except that an
/// empty key means the lowest possible key. Returns `None` if the interval cannot contain a key.
fn interval(create: &Create) -> Option<Interval> {
    let lowest = || Bytes::from_static(b"\0");
    let key = if create.key.is_empty() { lowest() } else { create.key.clone() };
    let interval = Interval::new(key, create.range_end.clone());
    match interval.bounds() {
        (Bound::Included(start), Bound::Excluded(end)) if end <= start => None,
        _ => Some(interval),
    }
}
