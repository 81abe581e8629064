//! API servers that watch all resources. If their member stops, they continue at another one.
//!
//! Each API server has one stream with a watch for each prefix. A watch that is created again
//! begins after the last revision whose events it has received completely. Each event is checked
//! against the prefix's history. Each progress notification is checked too: all earlier events must
//! have arrived.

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

/// This bit is set in the tokens of watch streams. The other bits are the position of the API
/// server.
pub(super) const WATCH_STREAM_BIT: u64 = 1 << 63;

/// How often an API server asks for the progress of its stream. Kubernetes does so while clients
/// wait for a consistent list.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(1);

/// A prefix's history is trimmed when the number of events of a watcher is a multiple of this.
const TRIM_EVERY: usize = 256;

#[derive(Debug)]
struct WatchState {
    /// All events before this revision have been received. None of them may be received again.
    next_revision: i64,
    /// How many events the watch has received.
    position: usize,
    /// Whether its creation was requested on the current stream.
    is_requested: bool,
}

#[derive(Debug)]
struct ApiServer {
    /// The connection, and the stream on it. `None` while there is no stream.
    stream: Option<(usize, StreamId)>,
    watches: Vec<WatchState>,
}

/// All watches of one system.
#[derive(Debug)]
pub(super) struct Watches {
    prefixes: Vec<String>,
    servers: Vec<ApiServer>,
    pub(super) histories: WatchHistories,
    progress_due: Instant,
    /// When the measured updates are due. `None` before the measurement.
    pub(super) pace: Option<Pace>,
    /// The time from when an update was due until a watcher received its event.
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

    /// Creates the missing watches. New streams use the connection from `connections` that has the
    /// fewest. Requests progress notifications when they are due.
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

    /// Handles the end of a stream. [`Watches::tick`] opens another one.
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
        // The ID -1 stands for all watches of the stream.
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
            // This follows the loop, because several events of a response can have the same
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

    /// Handles a watch that the member has canceled. It is created again and continues after its
    /// last event. This fails if that revision is compacted, and then events are lost.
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
        let (from, compacted) = (watch.next_revision, response.compact_revision);
        findings.add_violation(|| {
            let prefix = &self.prefixes[prefix];
            format!("{prefix}: cannot watch from revision {from}: compacted up to {compacted}")
        });
        watch.next_revision = compacted;
        watch.position = self.histories.position_after(prefix, compacted - 1);
    }

    /// Handles a progress notification: the member says that it has sent all events up to a
    /// revision.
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

    /// Whether all watchers have received all events up to a revision.
    pub(super) fn is_complete(&self, revision: i64) -> bool {
        let has_all = |server: &ApiServer| {
            let mut watches = server.watches.iter().enumerate();
            watches.all(|(prefix, watch)| watch.position == self.histories.len(prefix))
        };
        self.histories.is_complete(revision) && self.servers.iter().all(has_all)
    }

    /// Reports the events up to a revision that watchers have not received.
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

/// Checks the previous revision of the key in an event. It is missing if it is compacted.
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

/// The request for a watch. Its ID is the position of the prefix, counted from 1.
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
