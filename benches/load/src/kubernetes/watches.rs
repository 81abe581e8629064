//! Simulates API servers that watch all resource types, and validates the events. If an API
//! server's member stops, its watches resume on another member.
//!
//! Each API server has one stream, with one watch per prefix. A recreated watch starts after the
//! last revision whose events it has fully received. Each event is checked against the prefix's
//! history. Each progress notification is checked too: all earlier events must have arrived.

use std::time::{Duration, Instant};

use proto::etcdserverpb::watch_request::RequestUnion;
use proto::etcdserverpb::{WatchCreateRequest, WatchProgressRequest, WatchRequest, WatchResponse};
use proto::mvccpb::Event;
use proto::mvccpb::event::EventType;

use super::findings::Findings;
use super::history::{Change, WatchHistories};
use super::objects::{API_SERVERS, COMPACTION_KEY, watched_prefixes};
use super::updates::{Updater, update_number_in};
use crate::histogram::Histogram;
use crate::pace::Pace;
use crate::pool::Pool;
use crate::watch::{WATCH, prefix_end};
use crate::wire::{StreamId, framed};

/// This bit is set in the tokens of watch streams. The other bits hold the API server's index.
pub(super) const WATCH_STREAM_BIT: u64 = 1 << 63;

/// How often an API server requests a progress notification. Kubernetes does this while clients
/// wait for a consistent list.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(1);

/// A prefix's history is trimmed whenever a watcher's event count is a multiple of this number.
const TRIM_EVERY: usize = 256;

#[derive(Debug)]
struct WatchState {
    /// All events before this revision have been received, and none of them may arrive again.
    next_revision: i64,
    /// How many events the watch has received.
    position: usize,
    /// Whether the create request has been sent on the current stream.
    is_requested: bool,
}

#[derive(Debug)]
struct ApiServer {
    /// The connection index and the stream ID, or `None` while no stream is open.
    stream: Option<(usize, StreamId)>,
    watches: Vec<WatchState>,
}

/// All watches on one cluster.
#[derive(Debug)]
pub(super) struct Watches {
    prefixes: Vec<String>,
    servers: Vec<ApiServer>,
    pub(super) histories: WatchHistories,
    progress_due: Instant,
    /// The schedule of the measured updates, or `None` before the measurement starts.
    pub(super) pace: Option<Pace>,
    /// The time from an update's scheduled start until a watcher received its event.
    pub(super) delays: Histogram,
}

impl Watches {
    pub(super) fn new() -> Self {
        let prefixes = watched_prefixes();
        let watch = || WatchState { next_revision: 1, position: 0, is_requested: false };
        let server =
            || ApiServer { stream: None, watches: prefixes.iter().map(|_| watch()).collect() };
        Self {
            servers: (0..API_SERVERS).map(|_| server()).collect(),
            histories: WatchHistories::new(prefixes.len()),
            prefixes,
            progress_due: Instant::now(),
            pace: None,
            delays: Histogram::default(),
        }
    }

    /// Creates missing watches, and requests progress notifications when they are due. A new stream
    /// uses the connection in `connections` that has the fewest streams.
    pub(super) fn tick(&mut self, pool: &mut Pool, connections: &[usize]) {
        let is_progress_due = Instant::now() >= self.progress_due;
        if is_progress_due {
            self.progress_due = Instant::now() + PROGRESS_INTERVAL;
        }
        for position in 0..self.servers.len() {
            let mut requests = Vec::new();
            for (prefix, watch) in self.servers[position].watches.iter_mut().enumerate() {
                if !watch.is_requested {
                    requests.push(create_request(
                        &self.prefixes[prefix],
                        prefix,
                        watch.next_revision,
                    ));
                }
            }
            if let Some((connection, stream)) = self.servers[position].stream {
                if is_progress_due {
                    let progress = RequestUnion::ProgressRequest(WatchProgressRequest {});
                    requests.push(framed(&WatchRequest { request_union: Some(progress) }));
                }
                requests.iter().for_each(|request| pool.streams(connection).send(stream, request));
            } else {
                let uses = |connection: &usize| {
                    let used = self.servers.iter().filter_map(|server| server.stream);
                    used.filter(|(used, _)| used == connection).count()
                };
                let least_used = connections.iter().copied().min_by_key(uses);
                let (Some(connection), Some((first, rest))) = (least_used, requests.split_first())
                else {
                    continue;
                };
                let streams = pool.streams(connection);
                let stream = streams.open(WATCH, first, WATCH_STREAM_BIT | position as u64);
                rest.iter().for_each(|request| streams.send(stream, request));
                self.servers[position].stream = Some((connection, stream));
            }
            let watches = &mut self.servers[position].watches;
            watches.iter_mut().for_each(|watch| watch.is_requested = true);
        }
    }

    /// Handles the end of a stream. [`Watches::tick`] opens a new one.
    pub(super) fn handle_stream_end(&mut self, token: u64) {
        let server = &mut self.servers[(token & !WATCH_STREAM_BIT) as usize];
        server.stream = None;
        server.watches.iter_mut().for_each(|watch| watch.is_requested = false);
    }

    /// Handles a response on a stream.
    pub(super) fn receive(
        &mut self,
        token: u64,
        message: &[u8],
        updates: &mut Updater,
        findings: &mut Findings,
    ) {
        let server = (token & !WATCH_STREAM_BIT) as usize;
        let Some(response) = findings.decode::<WatchResponse>("a watch", message) else { return };
        let revision = response.header.as_ref().map_or(0, |header| header.revision);
        // Watch ID -1 marks a progress notification for all watches on the stream.
        if response.watch_id == -1 && !response.canceled {
            for prefix in 0..self.prefixes.len() {
                self.handle_progress(server, prefix, revision, findings);
            }
            return;
        }
        let prefix = usize::try_from(response.watch_id - 1).unwrap_or(usize::MAX);
        if prefix >= self.prefixes.len() {
            return findings
                .add_violation(|| format!("a response for an unknown watch: {response:?}"));
        }
        if response.canceled {
            self.servers[server].watches[prefix].is_requested = false;
            self.handle_cancel(server, prefix, &response, findings);
        } else if !response.events.is_empty() {
            let last = response.events.iter().filter_map(|event| event.kv.as_ref()).next_back();
            let next_revision = last.map_or(0, |kv| kv.mod_revision + 1);
            for event in response.events {
                self.handle_event(server, prefix, event, updates, findings);
            }
            let watch = &mut self.servers[server].watches[prefix];
            // Advance only after the loop, because several events in a response can have the same
            // revision.
            watch.next_revision = watch.next_revision.max(next_revision);
            if watch.position.is_multiple_of(TRIM_EVERY) {
                let positions = self.servers.iter().map(|server| server.watches[prefix].position);
                self.histories.trim(prefix, positions.min().unwrap_or(0));
            }
        } else if !response.created {
            self.handle_progress(server, prefix, revision, findings);
        }
    }

    /// Handles a watch that the member has canceled. The watch is recreated, and resumes after its
    /// last event. If that revision has been compacted, events are lost, which is a violation.
    fn handle_cancel(
        &mut self,
        server: usize,
        prefix: usize,
        response: &WatchResponse,
        findings: &mut Findings,
    ) {
        let watch = &mut self.servers[server].watches[prefix];
        if response.compact_revision == 0 {
            return findings.add_error(format!("watch canceled: {}", response.cancel_reason));
        }
        let from = watch.next_revision;
        let compacted = response.compact_revision;
        findings.add_violation(|| {
            let prefix = &self.prefixes[prefix];
            format!("{prefix}: cannot watch from revision {from}: compacted up to {compacted}")
        });
        watch.next_revision = compacted;
        watch.position = self.histories.position_after(prefix, compacted - 1);
    }

    /// Handles a progress notification, in which the member claims to have sent all events up to
    /// `revision`.
    fn handle_progress(
        &mut self,
        server: usize,
        prefix: usize,
        revision: i64,
        findings: &mut Findings,
    ) {
        let watch = &mut self.servers[server].watches[prefix];
        let missing = self.histories.next_revision(prefix, watch.position);
        if let Some(missing) = missing.filter(|&missing| missing <= revision) {
            findings.add_violation(|| {
                let prefix = &self.prefixes[prefix];
                format!("{prefix}: progress up to {revision} without the event of {missing}")
            });
        }
        watch.next_revision = watch.next_revision.max(revision + 1);
    }

    fn handle_event(
        &mut self,
        server: usize,
        prefix: usize,
        event: Event,
        updates: &mut Updater,
        findings: &mut Findings,
    ) {
        let is_deletion = event.r#type() == EventType::Delete;
        let Some(kv) = event.kv else {
            return findings.add_violation(|| "received an event without a key".to_owned());
        };
        let watch = &mut self.servers[server].watches[prefix];
        let revision = kv.mod_revision;
        if revision < watch.next_revision {
            let expected = watch.next_revision;
            return findings.add_violation(|| {
                let key = &kv.key;
                format!("{key:?}: event of revision {revision}, expected {expected} or later")
            });
        }
        let previous = self.histories.keys.get(&kv.key).copied();
        let change = Change { revision, key: kv.key, is_deletion };
        let received = self.histories.receive(prefix, watch.position, change.clone(), findings);
        match received {
            Ok(is_first) => {
                watch.position += 1;
                if is_first {
                    check_previous_revision(
                        &change,
                        previous,
                        event.prev_kv.map(|kv| kv.mod_revision),
                        findings,
                    );
                }
                if is_first && is_deletion {
                    updates.check_deletion(&change, findings);
                }
            }
            Err(reason) => {
                findings.add_violation(|| format!("API server {server} {reason}"));
                watch.position = self.histories.position_after(prefix, revision);
            }
        }
        if let (Some(pace), Some(number)) = (self.pace, update_number_in(&kv.value)) {
            self.delays.record(pace.due(number).elapsed());
        }
    }

    /// Returns whether all watchers have received all events up to `revision`.
    pub(super) fn is_complete(&self, revision: i64) -> bool {
        let has_all = |server: &ApiServer| {
            let mut watches = server.watches.iter().enumerate();
            watches.all(|(prefix, watch)| watch.position == self.histories.len(prefix))
        };
        self.histories.is_complete(revision) && self.servers.iter().all(has_all)
    }

    /// Reports the events up to `revision` that watchers have not received.
    pub(super) fn report_missing(&self, revision: i64, findings: &mut Findings) {
        self.histories.report_missing(revision, findings);
        for (position, server) in self.servers.iter().enumerate() {
            for (prefix, watch) in server.watches.iter().enumerate() {
                let missing = self.histories.len(prefix) - watch.position;
                if missing > 0 {
                    findings.add_violation(|| {
                        let prefix = &self.prefixes[prefix];
                        format!("API server {position} lacks {missing} events of {prefix}")
                    });
                }
            }
        }
    }
}

/// Checks the revision of an event's `prev_kv`, which is absent if it has been compacted.
fn check_previous_revision(
    change: &Change,
    known: Option<i64>,
    reported: Option<i64>,
    findings: &mut Findings,
) {
    if reported.is_some() && reported != known {
        findings.add_violation(|| {
            format!("{change:?} has the previous revision {reported:?}, expected {known:?}")
        });
    }
}

/// Encodes the request that creates a watch. The watch ID is the prefix's position plus one.
fn create_request(prefix: &str, position: usize, start_revision: i64) -> Vec<u8> {
    let range_end = if prefix == COMPACTION_KEY { Vec::new() } else { prefix_end(prefix) };
    let create = WatchCreateRequest {
        key: prefix.to_owned().into(),
        range_end: range_end.into(),
        start_revision,
        progress_notify: true,
        prev_kv: true,
        watch_id: position as i64 + 1,
        ..WatchCreateRequest::default()
    };
    framed(&WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) })
}
