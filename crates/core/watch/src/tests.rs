//! Tests that the watch hub behaves like etcd's watch service.

mod engine_reads;

use alloc::string::String;
use alloc::sync::{Arc, Weak};
use alloc::vec::Vec;
use alloc::{format, vec};
use core::iter::repeat_n;
use core::time::Duration;

use backend::{Backend, MemBackend, MemDisk};
use bytes::Bytes;
use fastrand::Rng;
use mvcc::EventKind::{self, Delete, Put};
use mvcc::{Changes, Interval, KeyView, LargeRevision, Previous};
use units::{Revision, Time};

use crate::{
    Body, Config, Create, Effect, Event, Filters, Hub, ReadOutcome, ReadRequest, Response,
    StreamId, StreamItem, WatchId, WatcherCounts,
};

const STREAM: StreamId = StreamId(7);
const PROGRESS_INTERVAL: Duration = Duration::from_secs(600);
/// The number of revisions that one simulated engine read covers.
const REVISIONS_PER_READ: i64 = 2_000;

/// A hub under test, with the history that it has been fed and its responses formatted as text.
struct World {
    hub: Hub,
    history: Vec<Arc<Changes>>,
    compacted: Revision,
    responses: Vec<(StreamId, String)>,
    costs: Vec<(StreamId, usize)>,
    reads: Vec<ReadRequest>,
    revisions_read: i64,
}

fn event(key: &str, kind: EventKind) -> mvcc::Event {
    let encoded = Bytes::from(format!("{kind:?} {key}"));
    let key = Bytes::from(String::from(key));
    mvcc::Event { key, kind, create: false, encoded, previous: Previous::None }
}

fn create(key: &str, range_end: &str, start: i64) -> Create {
    Create {
        id: WatchId(0),
        key: Bytes::from(String::from(key)),
        range_end: Bytes::from(String::from(range_end)),
        start: Revision(start),
        filters: Filters::default(),
        previous: false,
        progress: false,
        fragment: false,
    }
}

/// Formats a response: `3 put a@5 delete b@5 (6)` means that watcher 3 receives two events of
/// revision 5 with revision 6 in the header.
fn format_response(response: &Response) -> String {
    let what = match &response.body {
        Body::Canceled => "canceled".into(),
        Body::Compacted { revision } => format!("compacted {revision}"),
        Body::Created => "created".into(),
        Body::Events(delivery) => {
            let mut events = Vec::new();
            for revision in &delivery.revisions {
                for event in revision.events() {
                    let kind = if event.kind == Put { "put" } else { "delete" };
                    let key = event.key.escape_ascii();
                    events.push(format!("{kind} {key}@{}", revision.changes.revision));
                }
            }
            events.join(" ")
        }
        Body::Progress => "progress".into(),
        Body::Refused(refusal) => format!("refused {refusal:?}"),
    };
    format!("{} {what} ({})", response.id.0, response.revision)
}

impl World {
    fn new() -> Self {
        Self::with_ring(1 << 20)
    }

    fn with_ring(ring_bytes_max: usize) -> Self {
        let config = Config { ring_bytes_max, progress_every: PROGRESS_INTERVAL, seed: 1 };
        let mut world = Self {
            hub: Hub::new(config, Revision(1), Revision(-1)),
            history: Vec::new(),
            compacted: Revision(-1),
            responses: Vec::new(),
            costs: Vec::new(),
            reads: Vec::new(),
            revisions_read: 0,
        };
        world.handle(Event::Open { stream: STREAM });
        world
    }

    fn handle(&mut self, event: Event) {
        self.hub.handle(Time::ZERO, event);
        self.drain();
    }

    fn drain(&mut self) {
        while let Some(effect) = self.hub.poll() {
            match effect {
                Effect::Deliver { stream, item } => {
                    let text = match &item {
                        StreamItem::Response(pending) => format_response(&pending.response),
                        StreamItem::Receipt => "receipt".into(),
                        StreamItem::ResumePoint(None) => "no resume point".into(),
                        StreamItem::ResumePoint(Some(after)) => format!("resume after {}", after.0),
                    };
                    self.responses.push((stream, text));
                    self.costs.push((stream, item.cost()));
                }
                Effect::Read(request) => self.reads.push(request),
            }
        }
    }

    /// Writes one revision.
    fn write(&mut self, events: &[(&str, EventKind)]) {
        let revision = Revision(2 + i64::try_from(self.history.len()).unwrap());
        let events = events.iter().map(|(key, kind)| event(key, *kind)).collect();
        let changes = Arc::new(Changes { revision, events });
        self.history.push(changes.clone());
        self.handle(Event::Changed { changes: vec![changes] });
    }

    /// Deletes the keys `b` to `d`, as a large revision whose events are not in memory. Returns a
    /// weak reference that stays alive while the hub pins the revision's view.
    fn apply_large_delete(&mut self) -> Weak<mvcc::Store> {
        let revision = Revision(2 + i64::try_from(self.history.len()).unwrap());
        let lowest = "b".into();
        let highest = "d".into();
        let events = ["b", "c", "d"].map(|key| event(key, Delete)).into();
        self.history.push(Arc::new(Changes { revision, events }));
        let view = MemBackend::open(&MemDisk::new()).unwrap().view();
        let mut store = mvcc::Store::open(&*view).unwrap();
        store.revision = revision;
        let key_view = KeyView::new(view, Arc::new(store));
        let store = Arc::downgrade(key_view.store());
        self.handle(Event::ChangedLarge {
            summary: LargeRevision { revision, lowest, highest },
            keys: key_view,
        });
        store
    }

    fn put(&mut self, key: &str) {
        self.write(&[(key, Put)]);
    }

    /// Puts each key in a separate revision.
    fn put_each(&mut self, keys: impl IntoIterator<Item = &'static str>) {
        keys.into_iter().for_each(|key| self.put(key));
    }

    fn create(&mut self, create: Create) {
        self.handle(Event::Create { stream: STREAM, create });
    }

    fn cancel(&mut self, id: i64) {
        self.handle(Event::Cancel { stream: STREAM, id: WatchId(id) });
    }

    fn compact(&mut self, revision: i64) {
        self.compacted = Revision(revision);
        self.handle(Event::Compacted { revision: Revision(revision) });
    }

    /// Completes the pending engine reads from the recorded history.
    fn complete_reads(&mut self) {
        for request in core::mem::take(&mut self.reads) {
            let outcome = if request.from < self.compacted && request.pinned.strong_count() == 0 {
                ReadOutcome::Compacted { revision: self.compacted }
            } else {
                let to = request.pinned.upgrade().map_or(request.to, |pinned| pinned.revision());
                let through = to.min(Revision(request.from.0 + REVISIONS_PER_READ - 1));
                self.revisions_read += through.0 - request.from.0 + 1;
                let is_needed = |one: &&Arc<Changes>| {
                    let mut started =
                        request.wanted.iter().filter(|wanted| wanted.from <= one.revision);
                    let keys = || one.events.iter().map(|event| &event.key);
                    (request.from..=through).contains(&one.revision)
                        && started.any(|wanted| keys().any(|key| wanted.interval.contains(key)))
                };
                let changes = self.history.iter().filter(is_needed).cloned().collect();
                ReadOutcome::Changes { changes, through }
            };
            self.handle(Event::ReadDone { token: request.token, outcome });
        }
    }

    /// Lets all watchers catch up, as far as their streams' queues allow.
    fn catch_up(&mut self) {
        loop {
            let worked = self.hub.catch_up();
            self.drain();
            if !worked && self.reads.is_empty() {
                return;
            }
            self.complete_reads();
        }
    }

    /// Simulates the client reading all queued responses.
    fn dequeue_all(&mut self) {
        for (stream, cost) in core::mem::take(&mut self.costs) {
            self.handle(Event::Dequeued { stream, cost });
        }
    }

    /// Returns the responses since the last call.
    fn take_responses(&mut self) -> Vec<String> {
        core::mem::take(&mut self.responses).into_iter().map(|(_, text)| text).collect()
    }
}

#[test]
fn a_watcher_without_a_start_revision_receives_later_changes() {
    let mut world = World::new();
    world.put("a");
    world.create(create("a", "", 0));
    world.put_each(["b", "a"]);
    assert_eq!(world.take_responses(), ["0 created (2)", "0 put a@4 (4)"]);
}

#[test]
fn a_watcher_from_the_past_receives_the_history_and_then_live_changes() {
    let mut world = World::new();
    world.put_each(["a", "b", "a"]);
    world.create(create("a", "", 2));
    assert_eq!(world.take_responses(), ["0 created (4)"]);
    world.catch_up();
    world.put("a");
    assert_eq!(world.take_responses(), ["0 put a@2 put a@4 (4)", "0 put a@5 (5)"]);
}

#[test]
fn a_watcher_from_the_future_receives_no_earlier_changes() {
    let mut world = World::new();
    world.create(create("a", "", 4));
    world.put_each(["a", "a", "a"]);
    assert_eq!(world.take_responses(), ["0 created (1)", "0 put a@4 (4)"]);
}

#[test]
fn the_events_of_a_revision_arrive_together_and_in_order() {
    let mut world = World::new();
    world.create(create("w", "x", 0));
    world.write(&[("wb", Put), ("v", Put), ("wa", Put), ("w", Delete)]);
    assert_eq!(world.take_responses(), ["0 created (1)", "0 put wb@2 put wa@2 delete w@2 (2)"]);
}

#[test]
fn a_watcher_matches_only_the_keys_in_its_range() {
    let mut world = World::new();
    world.create(create("b", "d", 0));
    world.create(create("c", "\0", 0));
    world.create(create("", "\0", 0));
    world.create(create("c", "", 0));
    world.take_responses();
    world.put_each(["a", "b", "c", "d"]);
    assert_eq!(
        world.take_responses(),
        [
            "2 put a@2 (2)",
            "0 put b@3 (3)",
            "2 put b@3 (3)",
            "0 put c@4 (4)",
            "1 put c@4 (4)",
            "2 put c@4 (4)",
            "3 put c@4 (4)",
            "1 put d@5 (5)",
            "2 put d@5 (5)",
        ]
    );
}

#[test]
fn an_invalid_watcher_is_refused_and_the_stream_continues() {
    let mut world = World::new();
    world.create(create("a", "", -1));
    world.create(create("b", "a", 0));
    world.create(create("b", "b", 0));
    world.create(Create { id: WatchId(5), ..create("a", "", 0) });
    world.create(Create { id: WatchId(5), ..create("a", "", 0) });
    assert_eq!(
        world.take_responses(),
        [
            "-1 refused NegativeStart (1)",
            "-1 refused EmptyRange (1)",
            "-1 refused EmptyRange (1)",
            "5 created (1)",
            "-1 refused DuplicateId (1)",
        ]
    );
}

#[test]
fn assigned_ids_skip_those_in_use_and_canceled_ids_can_be_reused() {
    let mut world = World::new();
    world.create(Create { id: WatchId(1), ..create("a", "", 0) });
    world.create(create("a", "", 0));
    world.create(create("a", "", 0));
    world.cancel(1);
    world.cancel(1);
    world.cancel(99);
    world.create(Create { id: WatchId(1), ..create("a", "", 0) });
    assert_eq!(
        world.take_responses(),
        ["1 created (1)", "0 created (1)", "2 created (1)", "1 canceled (1)", "1 created (1)"]
    );
}

#[test]
fn a_canceled_watcher_receives_no_more_events() {
    let mut world = World::new();
    world.create(create("a", "", 0));
    world.create(create("a", "", 0));
    world.cancel(0);
    world.put("a");
    let responses = world.take_responses();
    assert_eq!(responses, ["0 created (1)", "1 created (1)", "0 canceled (1)", "1 put a@2 (2)"]);
}

#[test]
fn filters_drop_events_and_suppress_empty_responses() {
    let mut world = World::new();
    world.create(Create {
        filters: Filters { omits_puts: true, omits_deletes: false },
        ..create("a", "z", 0)
    });
    world.create(Create {
        filters: Filters { omits_puts: false, omits_deletes: true },
        ..create("a", "z", 0)
    });
    world.create(Create {
        filters: Filters { omits_puts: true, omits_deletes: true },
        ..create("a", "z", 0)
    });
    world.take_responses();
    world.put("a");
    world.write(&[("b", Put), ("a", Delete)]);
    assert_eq!(world.take_responses(), ["1 put a@2 (2)", "0 delete a@3 (3)", "1 put b@3 (3)"]);
}

#[test]
fn catch_up_batches_never_split_a_revision() {
    for ring in [1 << 30, 0] {
        let mut world = World::with_ring(ring);
        for _ in 0..1_204 {
            world.write(&[("a", Put), ("b", Put)]);
        }
        world.create(create("a", "c", 2));
        world.take_responses();
        world.catch_up();
        let counts: Vec<usize> =
            world.take_responses().iter().map(|text| text.matches("put").count()).collect();
        assert_eq!(counts, [2_000, 408]);
    }
}

#[test]
fn a_watcher_at_a_compacted_revision_is_created_and_then_ended() {
    let mut world = World::with_ring(0);
    world.put_each(repeat_n("a", 5));
    world.compact(4);
    world.create(create("a", "", 3));
    world.create(create("a", "", 4));
    world.catch_up();
    let responses = world.take_responses();
    assert_eq!(
        responses,
        ["0 created (6)", "1 created (6)", "0 compacted 4 (0)", "1 put a@4 put a@5 put a@6 (6)"]
    );
    // The ID stays in use until the client cancels the watcher.
    world.create(Create { id: WatchId(0), ..create("a", "", 0) });
    world.cancel(0);
    assert_eq!(world.take_responses(), ["2 created (6)", "0 canceled (6)"]);
}

#[test]
fn a_stalled_stream_has_a_bounded_queue_and_misses_no_event() {
    let mut world = World::with_ring(0);
    world.create(create("a", "", 0));
    world.put_each(repeat_n("a", 5_000));
    world.catch_up();
    assert_eq!(world.responses.len(), 128, "the creation and the events that fit into the queue");
    let mut received = 0;
    while !world.costs.is_empty() {
        received +=
            world.take_responses().iter().map(|text| text.matches("put").count()).sum::<usize>();
        world.dequeue_all();
        world.catch_up();
    }
    assert_eq!(received, 5_000);
}

#[test]
fn a_compaction_ends_the_watcher_of_a_stalled_stream() {
    let mut world = World::with_ring(0);
    world.create(create("a", "", 0));
    world.put_each(repeat_n("a", 500));
    world.compact(400);
    world.take_responses();
    world.dequeue_all();
    world.catch_up();
    assert_eq!(world.take_responses(), ["0 compacted 400 (0)"]);
    world.put("a");
    assert_eq!(world.take_responses(), [""; 0]);
}

#[test]
fn a_stalled_stream_buffers_as_many_events_as_in_etcd_if_memory_allows() {
    for (puts, key_bytes, limit_mib, survives) in
        [(30, 500_000, 100, true), (30, 500_000, 20, false), (200, 1, 100, false)]
    {
        let mut world = World::with_ring(0);
        world.handle(Event::SetMemoryLimit { bytes: limit_mib << 20 });
        world.create(create("a", "b", 0));
        (0..puts).for_each(|_| world.put(&"a".repeat(key_bytes)));
        world.compact(puts + 1);
        let mut responses = world.take_responses().concat();
        world.dequeue_all();
        world.catch_up();
        responses += &world.take_responses().concat();
        let has_all = i64::try_from(responses.matches('@').count()) == Ok(puts);
        assert_eq!((has_all, !responses.contains("compacted")), (survives, survives));
    }
}

#[test]
fn a_stalled_stream_does_not_delay_other_streams() {
    let mut world = World::with_ring(0);
    let other = StreamId(8);
    world.handle(Event::Open { stream: other });
    world.handle(Event::Create { stream: other, create: create("a", "", 0) });
    world.create(create("a", "", 0));
    for _ in 0..300 {
        world.put("a");
        let (stalled, dequeued): (Vec<_>, Vec<_>) = core::mem::take(&mut world.costs)
            .into_iter()
            .partition(|(stream, _)| *stream == STREAM);
        world.costs = stalled;
        for (stream, cost) in dequeued {
            world.handle(Event::Dequeued { stream, cost });
        }
    }
    let received = world.responses.iter().filter(|(stream, _)| *stream == other).count();
    assert_eq!(received, 301);
}

#[test]
fn a_progress_request_is_served_only_if_all_watchers_are_synced() {
    let mut world = World::with_ring(0);
    world.handle(Event::Progress { stream: STREAM });
    assert_eq!(world.take_responses(), [""; 0], "there is no watcher");
    world.put("a");
    world.create(create("b", "", 0));
    world.create(create("a", "", 2));
    world.handle(Event::Progress { stream: STREAM });
    assert_eq!(world.take_responses(), ["0 created (2)", "1 created (2)"], "one is behind");
    world.catch_up();
    world.handle(Event::Progress { stream: STREAM });
    assert_eq!(world.take_responses(), ["1 put a@2 (2)", "-1 progress (2)"]);
    world.create(create("a", "", 4));
    world.handle(Event::Progress { stream: STREAM });
    assert_eq!(world.take_responses(), ["2 created (2)"], "one waits for the future");
    world.put_each(["x", "x"]);
    world.handle(Event::Progress { stream: STREAM });
    assert_eq!(world.take_responses(), ["-1 progress (4)"]);
}

#[test]
fn a_resume_point_has_a_revision_only_if_every_watcher_can_resume_after_it() {
    let mut world = World::with_ring(0);
    world.put_each(["a", "x", "x"]);
    world.create(create("a", "", 2));
    world.create(create("b", "", 5));
    world.handle(Event::ResumePoint { stream: STREAM });
    assert_eq!(world.take_responses(), ["0 created (4)", "1 created (4)", "no resume point"]);
    world.catch_up();
    world.handle(Event::Compacted { revision: Revision(3) });
    assert_eq!(world.take_responses(), ["0 put a@2 (4)"], "the stream has not subscribed");
    world.handle(Event::ResumePointsAfterCompactions { stream: STREAM });
    world.handle(Event::Compacted { revision: Revision(4) });
    assert_eq!(world.take_responses(), ["resume after 4"]);
}

#[test]
fn periodic_progress_goes_to_idle_watchers_that_asked_for_it() {
    let mut world = World::new();
    world.create(Create { progress: true, ..create("a", "", 0) });
    world.create(Create { progress: true, ..create("b", "", 0) });
    world.create(create("c", "", 0));
    world.take_responses();
    let tick = |world: &mut World| {
        let at = world.hub.deadline().unwrap();
        world.hub.handle_timeout(at);
        world.drain();
        (at, world.take_responses())
    };
    world.put("a");
    world.take_responses();
    let (first, responses) = tick(&mut world);
    assert!(
        first.since(Time::ZERO) >= PROGRESS_INTERVAL
            && first.since(Time::ZERO) <= PROGRESS_INTERVAL * 11 / 10
    );
    assert_eq!(responses, ["1 progress (2)"]);
    let (second, responses) = tick(&mut world);
    assert!(second.since(first) >= PROGRESS_INTERVAL);
    assert_eq!(responses, ["0 progress (2)", "1 progress (2)"]);
}

#[test]
fn the_progress_timers_of_streams_are_spread_over_a_tenth_of_the_interval() {
    let mut world = World::new();
    for stream in (100..300).map(StreamId) {
        world.handle(Event::Open { stream });
        world.handle(Event::Create {
            stream,
            create: Create { progress: true, ..create("a", "", 0) },
        });
    }
    let mut deadlines = Vec::new();
    while let Some(at) = world.hub.deadline().filter(|at| at.0 < 2 * PROGRESS_INTERVAL) {
        deadlines.push(at.0);
        world.hub.handle_timeout(at);
    }
    // The jitter has 100 values, of which 200 random draws meet about 87.
    let allowed = PROGRESS_INTERVAL..PROGRESS_INTERVAL * 11 / 10;
    assert!(
        deadlines.iter().all(|at| allowed.contains(at)) && deadlines.len() > 75,
        "{deadlines:?}"
    );
}

#[test]
fn after_a_snapshot_watchers_read_missed_changes_from_the_engine() {
    let mut world = World::new();
    world.create(create("a", "", 0));
    world.create(create("a", "", 9));
    world.put("a");
    world.take_responses();
    // Revisions 3 to 6 arrive in a snapshot.
    for revision in 3..=6 {
        let events = vec![event("a", Put)];
        world.history.push(Arc::new(Changes { revision: Revision(revision), events }));
    }
    world.handle(Event::Restored { revision: Revision(6), compacted: Revision(-1) });
    world.catch_up();
    world.put("a");
    assert_eq!(world.take_responses(), ["0 put a@3 put a@4 put a@5 put a@6 (6)", "0 put a@7 (7)"]);
}

#[test]
fn a_read_result_for_a_canceled_watcher_is_dropped() {
    let mut world = World::with_ring(0);
    world.put("a");
    world.create(create("a", "", 2));
    assert!(world.hub.catch_up());
    world.drain();
    world.cancel(0);
    world.create(Create { id: WatchId(5), ..create("a", "", 2) });
    world.take_responses();
    world.complete_reads();
    assert_eq!(world.take_responses(), [""; 0]);
    world.catch_up();
    assert_eq!(world.take_responses(), ["5 put a@2 (2)"]);
}

#[test]
fn a_closed_stream_leaves_nothing_behind() {
    let mut world = World::new();
    world.create(Create { progress: true, ..create("a", "z", 0) });
    world.create(create("a", "", 0));
    world.handle(Event::Close { stream: STREAM });
    world.put("a");
    let nothing = WatcherCounts { streams: 0, watchers: 0, behind: 0 };
    assert_eq!((world.hub.counts(), world.hub.deadline()), (nothing, None));
    assert_eq!(world.take_responses(), ["0 created (1)", "1 created (1)"]);
}

/// With random watchers, writes and client stalls, every watcher receives exactly the events that a
/// plain search of the history finds.
#[test]
fn random_watchers_receive_exactly_their_history() {
    let key = |random: &mut Rng| ["a", "b", "ba", "c", "d", "e"][random.usize(..6)];
    for seed in 1..=60 {
        let mut random = Rng::with_seed(seed);
        let mut world = World::with_ring([0, 2_000, 1 << 20][random.usize(..3)]);
        let mut wanted: Vec<(WatchId, Interval, i64)> = Vec::new();
        for _ in 0..400 {
            match random.usize(..10) {
                0 => {
                    let start = key(&mut random);
                    let end = key(&mut random);
                    let range_end = ["", "\0", end][random.usize(..3)];
                    let from = random.usize(..world.history.len() + 8) as i64;
                    let create = create(start, range_end, from);
                    if ![&b""[..], &b"\0"[..]].contains(&range_end.as_bytes()) && end <= start {
                        continue;
                    }
                    let interval = Interval::new(create.key.clone(), create.range_end.clone());
                    let from = if from == 0 { world.history.len() as i64 + 2 } else { from };
                    wanted.push((WatchId(wanted.len() as i64), interval, from));
                    world.create(create);
                }
                1 => world.dequeue_all(),
                2 => world.catch_up(),
                _ => world.put(key(&mut random)),
            }
        }
        world.catch_up();
        while !world.costs.is_empty() {
            world.dequeue_all();
            world.catch_up();
        }
        for (id, interval, from) in wanted {
            let expected: Vec<String> = world
                .history
                .iter()
                .filter(|one| one.revision.0 >= from && interval.contains(&one.events[0].key))
                .map(|one| format!("{}@{}", one.events[0].key.escape_ascii(), one.revision))
                .collect();
            let prefix = format!("{} put ", id.0);
            let received: Vec<String> = world
                .responses
                .iter()
                .filter(|(_, text)| text.starts_with(&prefix))
                .flat_map(|(_, text)| text.split(' '))
                .filter(|word| word.contains('@'))
                .map(String::from)
                .collect();
            assert_eq!(received, expected, "seed {seed}, watcher {}", id.0);
        }
    }
}

#[test]
fn watchers_that_are_behind_share_their_reads() {
    const WATCHERS: i64 = 100;
    const REVISIONS: i64 = 3 * REVISIONS_PER_READ;
    let mut world = World::with_ring(0);
    world.put_each((0..REVISIONS).map(|_| "other"));
    world.put("a");
    // The first read starts before the other watchers are created.
    for number in 0..WATCHERS {
        world.create(create("a", "", 1 + number % 7));
        world.hub.catch_up();
        world.dequeue_all();
    }
    world.take_responses();
    world.catch_up();
    let newest = REVISIONS + 2;
    let mut expected: Vec<_> =
        (0..WATCHERS).map(|id| format!("{id} put a@{newest} ({newest})")).collect();
    let mut responses = world.take_responses();
    responses.sort();
    expected.sort();
    assert_eq!(responses, expected);
    assert!(world.revisions_read <= 3 * REVISIONS, "{} revisions", world.revisions_read);
}

#[test]
fn a_revision_that_is_not_in_memory_is_read_for_the_watchers_of_its_keys() {
    let mut world = World::new();
    for (key, range_end) in [("a", "c"), ("d", ""), ("a", "b"), ("e", "z")] {
        world.create(create(key, range_end, 0));
    }
    world.take_responses();
    world.apply_large_delete();
    assert_eq!(world.hub.counts().behind, 2);
    world.put("a");
    assert_eq!(world.take_responses(), ["2 put a@3 (3)"]);
    world.catch_up();
    assert_eq!(world.take_responses(), ["0 delete b@2 (3)", "0 put a@3 (3)", "1 delete d@2 (3)"]);
}

#[test]
fn a_response_with_few_events_does_not_retain_the_whole_revision() {
    let mut world = World::with_ring(0);
    world.create(create("a", "", 0));
    let events = ["a", "b", "c"].map(|key| event(key, Put)).into();
    let changes = Arc::new(Changes { revision: Revision(2), events });
    world.hub.handle(Time::ZERO, Event::Changed { changes: vec![Arc::clone(&changes)] });
    assert_eq!(Arc::strong_count(&changes), 1);
    world.drain();
    assert_eq!(world.take_responses(), ["0 created (1)", "0 put a@2 (2)"]);
}

#[test]
fn a_compaction_right_after_a_large_revision_ends_no_watcher_that_was_live() {
    let mut world = World::new();
    // This watcher's read discovers the compaction while the other watchers are queued behind it.
    world.create(create("z", "", 1));
    world.hub.catch_up();
    world.create(create("a", "c", 0));
    world.create(create("bb", "", 0));
    let pinned = world.apply_large_delete();
    world.hub.catch_up();
    world.put_each(["a", "a"]);
    world.compact(4);
    world.take_responses();
    world.catch_up();
    assert_eq!(
        world.take_responses(),
        ["0 compacted 4 (0)", "1 delete b@2 (4)", "1 put a@3 put a@4 (4)"]
    );
    assert_eq!((world.hub.counts().behind, pinned.strong_count()), (0, 0));
    world.create(create("a", "", 3));
    world.catch_up();
    assert_eq!(world.take_responses(), ["3 created (4)", "3 compacted 4 (0)"]);
}

#[test]
fn a_watcher_that_is_behind_keeps_the_views_of_two_large_revisions() {
    let mut world = World::new();
    world.create(create("b", "", 0));
    let pinned = [world.apply_large_delete(), world.apply_large_delete()];
    world.put("a");
    world.compact(4);
    assert_eq!(pinned.each_ref().map(Weak::strong_count), [1, 1]);
    world.catch_up();
    assert_eq!(world.take_responses(), ["0 created (1)", "0 delete b@2 (4)", "0 delete b@3 (4)"]);
    assert_eq!(pinned.each_ref().map(Weak::strong_count), [0, 0]);
}

#[test]
fn the_view_of_a_large_revision_is_pinned_for_a_limited_time() {
    let mut world = World::new();
    world.create(create("b", "", 0));
    let pinned = world.apply_large_delete();
    world.put("a");
    world.compact(3);
    world.hub.handle_timeout(world.hub.deadline().unwrap());
    assert_eq!((pinned.strong_count(), world.hub.deadline()), (0, None));
    world.catch_up();
    assert_eq!(world.take_responses(), ["0 created (1)", "0 compacted 3 (0)"]);
}

#[test]
fn a_read_from_before_a_reset_does_not_compact_the_new_history() {
    let mut world = World::with_ring(0);
    world.put_each(repeat_n("a", 5));
    world.create(create("a", "", 2));
    world.hub.catch_up();
    world.compact(6);
    world.hub.reset(Revision(3), Revision(-1));
    world.complete_reads();
    world.history.truncate(2);
    world.compacted = Revision(-1);
    world.take_responses();
    world.create(create("a", "", 3));
    world.catch_up();
    assert_eq!(world.take_responses(), ["1 created (3)", "1 put a@3 (3)"]);
}

#[test]
fn streams_catch_up_round_robin() {
    let mut world = World::new();
    let other = StreamId(8);
    world.put("a");
    for _ in 0..50 {
        world.create(create("a", "", 2));
    }
    world.handle(Event::Open { stream: other });
    world.handle(Event::Create { stream: other, create: create("a", "", 2) });
    world.take_responses();
    world.catch_up();
    assert_eq!(world.responses.len(), 51);
    assert_eq!(world.responses[1], (other, "0 put a@2 (2)".into()));
}

#[test]
fn engine_reads_rotate_among_streams() {
    let mut world = World::with_ring(0);
    let other = StreamId(8);
    world.put_each(repeat_n("a", 60));
    // A read cannot serve a watcher with an earlier start revision, so each of these needs its own
    // read.
    for start in (10..60).rev() {
        world.create(create("b", "", start));
    }
    world.handle(Event::Open { stream: other });
    world.hub.catch_up();
    world.handle(Event::Create { stream: other, create: create("b", "", 1) });
    let mut starts = Vec::new();
    while starts.len() < 4 {
        world.hub.catch_up();
        world.drain();
        starts.extend(world.reads.iter().map(|read| read.from.0));
        world.complete_reads();
    }
    assert!(starts.contains(&1), "{starts:?}");
}

#[test]
fn under_memory_pressure_queues_are_short_and_no_event_is_lost() {
    let key: &'static str = "k".repeat(8 << 10).leak();
    let mut world = World::with_ring(0);
    world.handle(Event::SetMemoryLimit { bytes: 1 });
    world.create(create(key, "", 0));
    world.put_each(repeat_n(key, 100));
    let mut received = 0;
    while !world.costs.is_empty() {
        let queued: usize = world.costs.iter().map(|(_, cost)| cost).sum();
        assert!(queued < 256 << 10, "{queued} bytes wait");
        received +=
            world.take_responses().iter().map(|text| text.matches("put").count()).sum::<usize>();
        world.dequeue_all();
        world.catch_up();
    }
    assert_eq!(received, 100);
}

#[test]
fn progress_requests_are_served_again_once_unsynced_watchers_are_canceled() {
    let mut world = World::new();
    world.put("a");
    for start in [0, 2, 9] {
        world.create(create("a", "", start));
    }
    world.take_responses();
    for id in [1, 2] {
        world.handle(Event::Progress { stream: STREAM });
        world.cancel(id);
    }
    world.handle(Event::Progress { stream: STREAM });
    assert_eq!(world.take_responses(), ["1 canceled (2)", "2 canceled (2)", "-1 progress (2)"]);
}

#[test]
fn a_receipt_confirms_requests_that_have_no_response() {
    let mut world = World::new();
    world.cancel(5);
    world.handle(Event::Receipt { stream: STREAM });
    assert_eq!(world.take_responses(), ["receipt"]);
}

#[test]
fn the_ring_keeps_old_events_only_while_there_are_watchers() {
    let key: &str = "k".repeat(100 << 10).leak();
    for is_watched in [false, true] {
        let mut world = World::with_ring(64 << 20);
        if is_watched {
            world.create(create("other", "", 0));
        }
        world.put_each(repeat_n(key, 30));
        let is_retained = |at: usize| Arc::strong_count(&world.history[at]) > 1;
        assert_eq!([is_retained(0), is_retained(29)], [is_watched, true]);
    }
}
