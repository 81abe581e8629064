//! The watch workload. Clients open streams, create and cancel watchers, sometimes read slowly, and
//! resume on another member when theirs stops.

use std::collections::{BTreeMap, VecDeque};
use std::ops::RangeInclusive;
use std::time::Duration;

use bytes::Bytes;
use units::{NodeId, Revision};
use watch::{Body, Create, Filters, PendingResponse, Response, StreamId, WatchId};

use crate::checks::watching::{EventSource, WatcherCheck};
use crate::checks::{Violation, ensure};
use crate::random::Random;
use crate::world::{MemberEvent, World, WorldEvent};

/// The maximum number of watchers of a client.
const WATCHERS_MAX: usize = 4;

/// A burst of this many progress requests fills a stream's queue, so that its watchers fall behind.
const BURST_REQUESTS: usize = 140;

/// Slower clients send no bursts, because they would not read all responses before the run ends.
const BURST_READ_DELAY_MAX: Duration = Duration::from_millis(100);

/// The time between two actions of a watch client.
const ACTION_INTERVAL: RangeInclusive<Duration> =
    Duration::from_millis(20)..=Duration::from_millis(800);

/// A client that watches.
pub(crate) struct WatchClient {
    random: Random,
    pub(crate) stream: Option<StreamId>,
    /// Watchers whose stream has ended. They resume on the next stream.
    to_resume: Vec<Create>,
    next_id: i64,
    /// How long the client needs to read a response.
    read_delay: RangeInclusive<Duration>,
}

/// All streams.
#[derive(Default)]
pub(crate) struct Streams {
    open: BTreeMap<StreamId, Stream>,
    next: u64,
}

struct Stream {
    client: usize,
    node: NodeId,
    /// Responses that the client has not read yet.
    queue: VecDeque<PendingResponse>,
    watchers: BTreeMap<WatchId, WatcherCheck>,
}

impl WatchClient {
    pub(crate) fn new(mut random: Random) -> Self {
        let delays = [(0, 1), (1, 50), (100, 3_000)];
        let (low, high) = *random.pick(&delays);
        let read_delay = Duration::from_millis(low)..=Duration::from_millis(high);
        Self { random, stream: None, to_resume: Vec::new(), next_id: 1, read_delay }
    }

    /// Generates a watcher that starts in the past, at the next revision, or in the future.
    fn draw_watcher(&mut self, keys: usize, revision: i64) -> Create {
        let random = &mut self.random;
        let nth = random.below(keys);
        let key: Bytes = format!("k{nth:02}").into();
        let (key, range_end) = match random.below(5) {
            0 => (Bytes::new(), Bytes::from_static(b"\0")),
            1 => (key, Bytes::from_static(b"\0")),
            2 => (key, format!("k{:02}", nth + 1 + random.below(keys)).into()),
            _ => (key, Bytes::new()),
        };
        let start = match random.below(6) {
            0 | 1 => 0,
            2 => revision + 1 + random.below(10) as i64,
            _ => (revision - random.below(30) as i64).max(1),
        };
        let omits_puts = random.permille(100);
        let filters = Filters { omits_puts, omits_deletes: !omits_puts && random.permille(150) };
        let previous = random.permille(400);
        let progress = random.permille(400);
        let id = self.next_watch_id();
        let fragment = self.random.permille(200);
        let start = Revision(start);
        Create { id, key, range_end, start, filters, previous, progress, fragment }
    }

    fn next_watch_id(&mut self) -> WatchId {
        self.next_id += 1;
        WatchId(self.next_id)
    }
}

impl Streams {
    fn on_member(&self, node: NodeId) -> Vec<StreamId> {
        self.open.iter().filter(|(_, stream)| stream.node == node).map(|(id, _)| *id).collect()
    }

    fn get_mut(&mut self, id: StreamId) -> Option<&mut Stream> {
        self.open.get_mut(&id)
    }
}

impl World {
    /// Has a watch client take a random action: open or close its stream, request progress, or
    /// create or cancel a watcher.
    pub(crate) fn step_watch_client(&mut self, client: usize) -> Result<(), Violation> {
        let revision = self.checks.model.keyspace.revisions().newest;
        let keys = self.parameters.keys;
        let watcher = &mut self.watch_clients[client];
        let pause = watcher.random.duration(&ACTION_INTERVAL);
        let stream = watcher.stream;
        let choice = watcher.random.below(12);
        self.schedule_after(pause, WorldEvent::WatchClient { client });
        let Some(id) = stream else { return self.open_stream(client) };
        let open = &self.streams.open[&id];
        let node = open.node;
        let watching = open.watchers.len();
        let watch_ids: Vec<WatchId> = open.watchers.keys().copied().collect();
        let watcher = &mut self.watch_clients[client];
        match choice {
            // Once the faults have ended, clients keep their watchers, so that the final check
            // covers them.
            _ if !self.injects_faults => Ok(()),
            0 => self.close_stream(id, StreamEnd::Closed),
            1 | 2 => self.send_to_hub(node, watch::Event::Progress { stream: id }),
            3 | 4 if !watch_ids.is_empty() => {
                let name = *watcher.random.pick(&watch_ids);
                self.send_to_hub(node, watch::Event::Cancel { stream: id, id: name })
            }
            5..=9 if watching < WATCHERS_MAX => {
                let create = watcher.draw_watcher(keys, revision);
                self.create_watcher(id, node, create)
            }
            10 if watching == WATCHERS_MAX && *watcher.read_delay.end() < BURST_READ_DELAY_MAX => {
                self.count("watch stream filled");
                let progress = |_| self.send_to_hub(node, watch::Event::Progress { stream: id });
                (0..BURST_REQUESTS).try_for_each(progress)
            }
            _ => Ok(()),
        }
    }

    pub(crate) fn open_stream(&mut self, client: usize) -> Result<(), Violation> {
        let running: Vec<NodeId> =
            self.live_ids().into_iter().filter(|id| self.is_serving(*id)).collect();
        if running.is_empty() {
            return Ok(());
        }
        let watcher = &mut self.watch_clients[client];
        let node = *watcher.random.pick(&running);
        self.streams.next += 1;
        let id = StreamId(self.streams.next);
        watcher.stream = Some(id);
        let to_resume = std::mem::take(&mut watcher.to_resume);
        let stream = Stream { client, node, queue: VecDeque::new(), watchers: BTreeMap::new() };
        self.streams.open.insert(id, stream);
        self.send_to_hub(node, watch::Event::Open { stream: id })?;
        for mut create in to_resume {
            self.count("watch resumed elsewhere");
            create.id = self.watch_clients[client].next_watch_id();
            self.create_watcher(id, node, create)?;
        }
        Ok(())
    }

    /// Creates a watcher on a client's stream.
    pub(crate) fn create_watcher(
        &mut self,
        stream: StreamId,
        node: NodeId,
        create: Create,
    ) -> Result<(), Violation> {
        let newest = self.checks.model.keyspace.revisions().newest;
        self.count(match create.start.0 {
            0 => "watch from now",
            start if start > newest => "watch from the future",
            _ => "watch from the past",
        });
        let options = [
            (create.previous, "watch with prev_kv"),
            (create.progress, "watch with progress"),
            (create.fragment, "watch with fragments"),
            (create.filters.omits_puts || create.filters.omits_deletes, "watch with a filter"),
        ];
        options.iter().filter(|(on, _)| *on).for_each(|(_, name)| self.count(name));
        if let Some(open) = self.streams.get_mut(stream) {
            open.watchers.insert(create.id, WatcherCheck::new(create.clone()));
        }
        self.send_to_hub(node, watch::Event::Create { stream, create })
    }

    /// Checks a response that the member sends on a stream, and queues it for the client.
    pub(crate) fn receive_response(
        &mut self,
        id: StreamId,
        pending: PendingResponse,
    ) -> Result<(), Violation> {
        let response = &pending.response;
        self.log.add(self.now, || format!("{id:?} receives {response:?}"));
        let Some(stream) = self.streams.get_mut(id) else { return Ok(()) };
        let running = self.members[&stream.node].running.as_ref();
        let running = running.expect("streams end with their member");
        let compacted = running.store.revisions().compacted;
        let source = EventSource { keyspace: &self.checks.model.keyspace, compacted };
        self.checks.compared += 1;
        self.checks.tally.count(match response.body {
            Body::Canceled => "watch cancelled",
            Body::Compacted { .. } => "watch compacted",
            Body::Created => "watch created",
            Body::Events(_) => "watch events",
            Body::Progress => "watch progress",
            Body::Refused(_) => "watch refused",
        });
        if response.id == WatchId(-1) && matches!(response.body, Body::Progress) {
            for check in stream.watchers.values_mut().filter(|check| check.is_active()) {
                let result = check.check_complete_up_to(source, response.revision.0);
                self.checks.model_result(result)?;
            }
        } else {
            let check = stream.watchers.get_mut(&response.id);
            ensure!(check.is_some(), "no watcher exists for {response:?}");
            let check = check.expect("this was just checked");
            let loaded = match running.store.load_events(&pending) {
                Ok(Some(loaded)) => loaded,
                Ok(None) => return Err(Violation(format!("{response:?} is already compacted"))),
                // The client never receives this response, and continues with a new stream.
                Err(_) => return self.close_stream(id, StreamEnd::Closed),
            };
            let result = check.check_response(source, &loaded);
            self.checks.model_result(result)?;
        }
        stream.queue.push_back(pending);
        if stream.queue.len() == 1 {
            self.schedule_read(id);
        }
        Ok(())
    }

    /// Has the client read the next queued response.
    pub(crate) fn read_response(&mut self, id: StreamId) -> Result<(), Violation> {
        let Some(stream) = self.streams.get_mut(id) else { return Ok(()) };
        let Some(pending) = stream.queue.pop_front() else { return Ok(()) };
        let node = stream.node;
        let cost = pending.response.cost();
        let more = !stream.queue.is_empty();
        self.check_previous_values(id, &pending)?;
        if more {
            self.schedule_read(id);
        }
        self.send_to_hub(node, watch::Event::Dequeued { stream: id, cost })
    }

    /// Checks the `prev_kv` of each event, if the watcher requested it.
    fn check_previous_values(
        &mut self,
        id: StreamId,
        pending: &PendingResponse,
    ) -> Result<(), Violation> {
        let response = &pending.response;
        let Some(stream) = self.streams.open.get_mut(&id) else { return Ok(()) };
        let Some(check) = stream.watchers.get(&response.id).cloned() else { return Ok(()) };
        let node = stream.node;
        if matches!(response.body, Body::Canceled) {
            stream.watchers.remove(&response.id);
        }
        let Body::Events(delivery) = &response.body else { return Ok(()) };
        if !delivery.previous {
            return Ok(());
        }
        self.with_member(node, |running, checks| {
            let Some(Response { body: Body::Events(delivery), .. }) =
                running.store.load_events(pending)?
            else {
                return Ok(());
            };
            for events in &delivery.revisions {
                let revision = events.changes.revision;
                for event in events.events() {
                    let found = running.store.prev_kv(revision, event)?;
                    let compacted = running.store.revisions().compacted;
                    let source = EventSource { keyspace: &checks.model.keyspace, compacted };
                    let result = check.check_prev_kv(source, (event, revision.0), found);
                    checks.model_result(result)?;
                }
            }
            Ok(())
        })
    }

    /// Drops the streams of a member that has stopped. Their clients resume on another member.
    pub(crate) fn drop_streams(&mut self, node: NodeId) -> Result<(), Violation> {
        self.streams
            .on_member(node)
            .into_iter()
            .try_for_each(|id| self.close_stream(id, StreamEnd::Lost))
    }

    /// Closes the streams of a member that continues to run.
    pub(crate) fn close_streams(&mut self, node: NodeId) -> Result<(), Violation> {
        self.streams
            .on_member(node)
            .into_iter()
            .try_for_each(|id| self.close_stream(id, StreamEnd::Closed))
    }

    fn close_stream(&mut self, id: StreamId, end: StreamEnd) -> Result<(), Violation> {
        let Some(stream) = self.streams.open.remove(&id) else { return Ok(()) };
        let client = &mut self.watch_clients[stream.client];
        client.stream = None;
        let active = stream.watchers.into_values().filter(|check| !check.has_ended());
        client.to_resume = active.map(|check| check.resume_request()).collect();
        match end {
            StreamEnd::Closed => self.send_to_hub(stream.node, watch::Event::Close { stream: id }),
            StreamEnd::Lost => Ok(()),
        }
    }

    /// Checks at the end of a run that all watchers have received every event that their member has
    /// applied.
    pub(crate) fn check_watchers_complete(&mut self) -> Result<(), Violation> {
        let ids: Vec<StreamId> = self.streams.open.keys().copied().collect();
        for id in ids {
            let node = self.streams.open[&id].node;
            let Some(running) = self.members[&node].running.as_ref() else { continue };
            let revision = running.store.revision().0;
            let compacted = running.store.revisions().compacted;
            let source = EventSource { keyspace: &self.checks.model.keyspace, compacted };
            let stream = self.streams.get_mut(id).expect("the stream is open");
            for check in stream.watchers.values_mut().filter(|check| check.is_active()) {
                let result = check.check_complete_up_to(source, revision);
                self.checks.model_result(result)?;
            }
        }
        Ok(())
    }

    /// Makes all clients read responses immediately from now on.
    pub(crate) fn read_responses_at_once(&mut self) {
        for client in &mut self.watch_clients {
            client.read_delay = Duration::ZERO..=Duration::from_millis(1);
        }
    }

    fn send_to_hub(&mut self, node: NodeId, event: watch::Event) -> Result<(), Violation> {
        self.log.add(self.now, || format!("the watch hub of {node} receives {event:?}"));
        if self.running(node).is_none() {
            return Ok(());
        }
        if let Some(until) = self.paused(node) {
            let incarnation = self.members[&node].incarnation;
            let what = MemberEvent::Watch(event);
            self.schedule_at(until, WorldEvent::Member { node, incarnation, what });
            return Ok(());
        }
        self.with_member(node, |running, _| {
            running.watch(event);
            Ok(())
        })
    }

    fn schedule_read(&mut self, stream: StreamId) {
        // Reading `prev_kv` may have hit corruption, which stops the member and drops its streams.
        let Some(Stream { client, .. }) = self.streams.open.get(&stream) else { return };
        let client = *client;
        let watcher = &mut self.watch_clients[client];
        let pause = watcher.random.duration(&watcher.read_delay);
        self.schedule_after(pause, WorldEvent::ReadWatch { stream });
    }
}

/// Why a stream ends.
#[derive(Clone, Copy, PartialEq, Eq)]
enum StreamEnd {
    Lost,
    Closed,
}
