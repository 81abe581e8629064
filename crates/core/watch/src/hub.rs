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
use crate::response::NO_WATCHER;
use crate::ring::Ring;
use crate::scans::{ScanRequest, Scans};
use crate::stored::KeptSnapshots;
use crate::stream::{QueuedBytes, Stream};
use crate::watcher::{Phase, Watcher, WatcherKey};
use crate::{
    Body, Create, Effect, Event, PendingResponse, ReadOutcome, Refusal, Response, RevisionEvents,
    Span, StoredEvents, StreamId, StreamItem, WatchId,
};

/// Without watchers, the ring only serves a first one that starts just after its client's read.
const UNWATCHED_RING_BYTES: usize = 1 << 20;

/// Watchers and streams that one step passes over, or adds to the queue for the engine. Each takes
/// some lookups, so the step stays well below a millisecond.
const STEP_VISITS_MAX: usize = 1_024;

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
    /// Streams with watchers that are behind, in the order of their next steps. Some of them may
    /// have been closed or have run out of room since they were added.
    turns: VecDeque<StreamId>,
    queued: QueuedBytes,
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
            turns: VecDeque::new(),
            queued: QueuedBytes { total: 0, limit: usize::MAX },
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
            Event::Compacted { revision } => self.compact(revision),
            Event::Create { stream, create } => self.create(now, stream, create),
            Event::Limit { bytes } => self.queued.limit = bytes,
            Event::Open { stream } => {
                let former = self.streams.insert(stream, Stream::default());
                assert!(former.is_none(), "a stream id must not be reused");
            }
            Event::Progress { stream } => self.progress(stream),
            Event::ReadDone { token, outcome } => self.read_done(token, outcome),
            Event::Receipt { stream } => self.receipt(stream),
            Event::Restored { revision, compacted } => self.restored(revision, compacted),
            Event::ResumePoint { stream } => self.resume_point(stream),
            Event::ResumePointsAfterCompactions { stream } => {
                self.streams.entry(stream).and_modify(|stream| stream.wants_resume_points = true);
            }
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
        let (watchers, bytes_max) = (&self.watchers, self.queued.step_max());
        let read = self.scans.begin(self.revision, bytes_max, |turn| waiting_for(watchers, turn));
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
            start if start > self.revision => {
                stream.future_starts.insert((start, name));
                Phase::Live { from: start }
            }
            start => Phase::Behind { next: start },
        };
        stream.not_live += usize::from(!phase.is_live());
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
        if let Phase::Behind { next } = phase {
            self.fall_behind((id, name), next);
        }
    }

    fn cancel(&mut self, id: StreamId, name: WatchId) {
        let Some(stream) = self.streams.get_mut(&id) else {
            return;
        };
        if !stream.watchers.remove(&name) {
            return;
        }
        let watcher = self.watchers.remove(&(id, name)).expect("a name in use has a watcher");
        stream.not_live -= usize::from(!watcher.phase.is_live());
        stream.future_starts.remove(&(watcher.start, name));
        self.matching.remove(&watcher.interval, (id, name));
        self.deliver(id, name, Body::Canceled);
    }

    fn close(&mut self, id: StreamId) {
        let Some(stream) = self.streams.remove(&id) else {
            return;
        };
        assert!(
            self.queued.total >= stream.bytes(),
            "a stream has {} of {} queued bytes",
            stream.bytes(),
            self.queued.total
        );
        self.queued.total -= stream.bytes();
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
        self.queued.total -= cost;
        self.offer_turn(id);
    }

    fn receipt(&mut self, id: StreamId) {
        if self.streams.contains_key(&id) {
            self.enqueue(id, StreamItem::Receipt);
        }
    }

    fn compact(&mut self, revision: Revision) {
        if revision <= self.compacted {
            return;
        }
        self.compacted = revision;
        let wanting = self.streams.iter().filter(|(_, it)| it.wants_resume_points && it.has_room());
        for id in wanting.map(|(id, _)| *id).collect::<Vec<_>>() {
            self.resume_point(id);
        }
    }

    fn resume_point(&mut self, id: StreamId) {
        let Some(stream) = self.streams.get(&id) else { return };
        // A watcher that starts at the next revision resumes there, too.
        let is_known = stream.is_synced(self.revision.next());
        self.enqueue(id, StreamItem::ResumePoint(is_known.then_some(self.revision)));
    }

    /// Queues a watcher for a step of catching up that begins with the revision `next`.
    fn fall_behind(&mut self, key: WatcherKey, next: Revision) {
        self.set(key, Phase::Behind { next });
        self.streams.get_mut(&key.0).expect("a watcher's stream is open").behind.push_back(key.1);
        self.offer_turn(key.0);
    }

    /// Gives a stream a turn after all others, if it needs one and has room.
    fn offer_turn(&mut self, id: StreamId) {
        let stream = self.streams.get_mut(&id).expect("turns are for open streams");
        if !stream.has_turn && !stream.behind.is_empty() && stream.has_room_for_events(self.queued)
        {
            stream.has_turn = true;
            self.turns.push_back(id);
        }
    }

    /// Uses the turn of a stream. Returns its next watcher that is behind, if the stream has room.
    fn use_turn(&mut self, id: StreamId) -> Option<(WatcherKey, Revision)> {
        let stream = self.streams.get_mut(&id)?;
        stream.has_turn = false;
        if !stream.has_room_for_events(self.queued) {
            return None;
        }
        let key = (id, stream.behind.pop_front()?);
        self.offer_turn(id);
        match self.watchers.get(&key)?.phase {
            Phase::Behind { next } => Some((key, next)),
            Phase::Ended | Phase::Live { .. } | Phase::Reading { .. } => None,
        }
    }

    /// Delivers the changes of a new revision to all live watchers that they concern.
    fn changed(&mut self, changes: Arc<Changes>) {
        assert!(changes.revision > self.revision, "changes must be in order");
        self.revision = changes.revision;
        self.ring.push(changes.clone());
        if self.watchers.is_empty() {
            return self.ring.shrink_to(UNWATCHED_RING_BYTES);
        }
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
        if self.streams[&key.0].has_room_for_live_events(self.queued)
            || self.has_room_or_waits(key, changes.revision)
        {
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
        let mut concerned = Vec::new();
        for (key, Watcher { interval, phase, kept, .. }) in &mut self.watchers {
            let overlaps =
                interval.contains(lowest) || (lowest..=highest).contains(&interval.start());
            if overlaps && matches!(*phase, Phase::Live { from } if from <= *revision) {
                concerned.push(*key);
            } else if kept.is_empty() {
                continue;
            }
            kept.retain(|former| former.strong_count() > 0);
            kept.push(snapshot.clone());
        }
        for key in concerned {
            self.fall_behind(key, *revision);
        }
    }

    /// Lets the next watcher that is behind catch up by one step. Those that need the engine join
    /// its queue on the way. Returns `false` if no other watcher can continue.
    fn step_behind(&mut self) -> bool {
        for _ in 0..STEP_VISITS_MAX {
            let Some(id) = self.turns.pop_front() else { return false };
            let Some((key, next)) = self.use_turn(id) else { continue };
            if next > self.revision {
                self.set(key, Phase::Live { from: next });
            } else if self.is_compacted_for(key, next) {
                self.end(key);
            } else if self.ring.reaches(next) {
                let (changes, bytes_max) = (self.ring.from(next), self.queued.step_max());
                let (picked, stopped) = self.watchers[&key].pick_step(changes, bytes_max);
                self.caught_up(key, picked, stopped.unwrap_or(self.revision));
            } else {
                let token = self.scans.push(key, next);
                self.set(key, Phase::Reading { token });
                continue;
            }
            break;
        }
        true
    }

    /// Lets the next watcher of the last read catch up by one step. Returns `false` if there is
    /// none.
    fn step_in_scanned(&mut self) -> bool {
        let Some(turn) = self.scans.scanned().and_then(|scanned| scanned.requests.front().copied())
        else {
            return false;
        };
        let ScanRequest { key, next, .. } = turn;
        let is_served =
            waiting_for(&self.watchers, &turn).is_some() && self.has_room_or_waits(key, next);
        let scanned = self.scans.scanned().expect("the watcher still needs the result");
        scanned.requests.pop_front();
        if !is_served {
            return true;
        }
        if let Some(span) = scanned.spans.remove(&turn.token) {
            self.deliver_stored(key, next, span);
            return true;
        }
        let first = scanned.changes.partition_point(|changes| changes.revision < next);
        let through = scanned.through;
        match self.watchers[&key].pick_step(scanned.changes[first..].iter(), self.queued.step_max())
        {
            (picked, None) => self.caught_up(key, picked, through),
            (picked, Some(stopped)) => {
                scanned.requests.push_back(ScanRequest { next: stopped.next(), ..turn });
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
        let has_room = self.streams[&key.0].has_room_for_events(self.queued);
        if !has_room {
            self.fall_behind(key, next);
        }
        has_room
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
                self.fall_behind(turn.key, turn.next);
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
            self.fall_behind(key, through.next());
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
        let missed = self.watchers.iter().filter_map(|(key, watcher)| match watcher.phase {
            Phase::Live { from } if from.max(next) <= revision => Some((*key, from.max(next))),
            _ => None,
        });
        for (key, next) in missed.collect::<Vec<_>>() {
            self.fall_behind(key, next);
        }
    }

    /// Answers a request for progress only if every watcher of the stream has received all events.
    /// If the stream has no room, the request is dropped as in etcd, and the client asks again.
    fn progress(&mut self, id: StreamId) {
        let Some(stream) = self.streams.get(&id) else {
            return;
        };
        if stream.has_room() && stream.is_synced(self.revision) {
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
        let stream = self.streams.get_mut(&key.0).expect("a watcher's stream is open");
        stream.not_live += usize::from(!phase.is_live());
        stream.not_live -= usize::from(!watcher.phase.is_live());
        assert!(watcher.phase != Phase::Ended, "the ended watcher {key:?} became {phase:?}");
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
        assert!(watcher.phase != Phase::Ended, "the ended watcher {key:?} was sent events");
        watcher.quiet = false;
        let body = Body::Events(watcher.delivery(picked));
        let response = Response { id: key.1, revision: self.revision, body };
        self.enqueue(key.0, StreamItem::Response(PendingResponse { response, stored }));
    }

    fn deliver(&mut self, id: StreamId, name: WatchId, body: Body) {
        let revision = match body {
            // etcd's notice has no revision either.
            Body::Compacted { .. } => Revision(0),
            _ => self.revision,
        };
        self.enqueue(id, StreamItem::Response(Response { id: name, revision, body }.into()));
    }

    fn enqueue(&mut self, id: StreamId, item: StreamItem) {
        let stream = self.streams.get_mut(&id).expect("responses are for open streams");
        let cost = item.cost();
        stream.delivered(cost);
        self.queued.total += cost;
        self.effects.push_back(Effect::Deliver { stream: id, item });
    }
}

/// The watcher of a turn, unless it has ended or was canceled since.
fn waiting_for<'a>(
    watchers: &'a BTreeMap<WatcherKey, Watcher>,
    turn: &ScanRequest,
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
