//! The greedy clients of the `neighbours` benchmark, which try to overload the server in different
//! ways.
//!
//! They use the [`wire`](crate::wire) client, so that the cores are busy with the server's work and
//! not with theirs. They send each request again as soon as it completes, even if it was rejected.

use std::net::Ipv4Addr;
use std::thread;
use std::time::{Duration, Instant};

use clap::ValueEnum;
use proto::etcdserverpb::range_request::{SortOrder, SortTarget};
use proto::etcdserverpb::watch_request::RequestUnion;
use proto::etcdserverpb::{PutRequest, RangeRequest, WatchProgressRequest, WatchRequest};

use crate::message::{RandomText, RequestTemplate, fields, key, placeholder, varint_field};
use crate::pace::StopSignal;
use crate::pool::Pool;
use crate::request::{PREFIX, PUT, RANGE, range_from, template_put};
use crate::users::{AUTHENTICATE, CLIENT, authenticate_request};
use crate::watch::{WATCH, WATCHED_PREFIX, encoded_watch};
use crate::wire::{AuthToken, BenchError, Event, StreamId, Streams, framed};

/// The number of keys in the store. A range over all of them returns 29 MB.
pub(super) const KEYS: usize = 100_000;

/// The source address of all greedy clients.
const SOURCE: Ipv4Addr = Ipv4Addr::new(127, 0, 0, 2);

/// The limit of every second sorted range request. The others return all keys.
const SORTED_LIMIT: usize = 500;

/// The number of keys in a range whose response is never read. Together, these responses exceed the
/// member's memory.
const UNREAD_KEYS: usize = 10_000;

/// The value size in a flood of puts. The puts in flight total 16 MB.
const FLOOD_VALUE_BYTES: usize = 16_000;

/// The number of progress requests in a burst, the time between bursts, and the number of watchers
/// on their stream.
const BURST: usize = 20_000;
const BURST_EVERY: Duration = Duration::from_secs(1);
const BURST_WATCHERS: usize = 100;

/// How often a client checks whether it must stop.
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// Protobuf field numbers in `WatchResponse`.
const CANCELED_FIELD: u64 = 4;
const EVENTS_FIELD: u64 = 11;

/// A kind of greedy client. The kinds run in this order.
#[derive(Clone, Copy, Debug, Eq, PartialEq, ValueEnum)]
pub(crate) enum GreedyKind {
    /// No greedy client, for comparison.
    #[value(name = "none")]
    Absent,
    /// 32 ranges of all keys at a time, on four connections.
    Ranges,
    /// 64 sorted ranges of all keys at a time, on one connection.
    Sorted,
    /// 64 watchers that start at the first revision. A new one follows each that has caught up.
    Watchers,
    /// 20,000 progress requests at once on one stream, every second.
    Progress,
    /// 1,000 puts of 16 kB at a time.
    Puts,
    /// 64 logins at a time.
    Logins,
    /// 256 ranges of 3 MB on 16 connections that are never read.
    Unread,
    /// All greedy clients at the same time.
    Together,
    /// Ten ranges of 5 MB at a time on Go's client. Puts and a watcher share its connection.
    Shared,
}

impl GreedyKind {
    /// Returns the individual clients that this kind runs. Each one gets its own thread.
    pub(super) fn clients(self) -> Vec<Self> {
        let single = Self::value_variants()
            .iter()
            .copied()
            .filter(|kind| kind.connections_and_calls().0 > 0);
        single.filter(|kind| self == Self::Together || self == *kind).collect()
    }

    /// Returns the name under which [`GreedyStats::done`] is reported.
    pub(super) fn metric_name(self) -> &'static str {
        match self {
            Self::Absent | Self::Together | Self::Shared => "greedy requests",
            Self::Ranges => "greedy ranges",
            Self::Sorted => "greedy sorted ranges",
            Self::Watchers => "greedy events",
            Self::Progress => "greedy progress responses",
            Self::Puts => "greedy puts",
            Self::Logins => "greedy logins",
            Self::Unread => "greedy unread ranges",
        }
    }

    /// Returns the number of connections of one client, and the number of calls in flight on each.
    fn connections_and_calls(self) -> (usize, usize) {
        match self {
            Self::Absent | Self::Together | Self::Shared => (0, 0),
            Self::Ranges => (4, 8),
            Self::Sorted => (1, 64),
            Self::Watchers | Self::Logins => (4, 16),
            Self::Progress => (1, 1),
            Self::Puts => (20, 50),
            Self::Unread => (16, 16),
        }
    }
}

/// The operations that a greedy client has completed, and those that were rejected.
#[derive(Clone, Debug)]
pub(super) struct GreedyStats {
    pub(super) kind: GreedyKind,
    pub(super) done: usize,
    /// The number of failed calls, canceled watchers and closed connections.
    pub(super) rejected: usize,
    /// The reason for the last rejection.
    pub(super) last_rejection: Option<String>,
}

/// Runs one greedy client on the current thread until `stop` is reached.
pub(super) fn run(
    kind: GreedyKind,
    endpoint: &str,
    token: Option<&str>,
    stop: &StopSignal,
) -> Result<GreedyStats, BenchError> {
    let (connections, _) = kind.connections_and_calls();
    let mut pool = Pool::open_from(Some(SOURCE), &[endpoint.to_owned()], connections)?;
    let mut client = GreedyClient::new(kind);
    for number in 0..connections {
        client.start_calls(number, token, pool.streams(number));
        pool.flush(number)?;
    }
    let mut next_burst = Instant::now();
    while !stop.is_reached() {
        if kind == GreedyKind::Unread {
            thread::sleep(POLL_INTERVAL);
            continue;
        }
        if kind == GreedyKind::Progress && Instant::now() >= next_burst {
            client.send_progress_burst(pool.streams(0));
            next_burst += BURST_EVERY;
        }
        let until = Instant::now() + POLL_INTERVAL;
        let disconnects = pool.poll_with_disconnects(until, &mut |event, streams| {
            client.handle_event(event, streams)
        });
        for disconnect in disconnects? {
            client.record_rejection(disconnect.reason.to_string());
        }
        for number in 0..connections {
            // Reconnecting fails if the member was killed, in which case `stop` ends the loop.
            if !pool.is_open(number) && pool.reopen(number).is_ok() {
                client.start_calls(number, token, pool.streams(number));
            }
        }
    }
    Ok(client.stats)
}

/// Builds a range request for `keys` keys, starting at key number `from`.
pub(super) fn range_of(from: usize, keys: usize) -> RangeRequest {
    RangeRequest { range_end: key(PREFIX, from + keys).into(), ..range_from(from, 0, 0) }
}

/// The state of one greedy client. Each call's token is its index among the client's calls.
struct GreedyClient {
    stats: GreedyStats,
    put: RequestTemplate,
    noise: RandomText,
    /// For each call that is a watch: its stream, and the number of events that its newest watcher
    /// has received.
    watches: Vec<Option<(StreamId, usize)>>,
}

impl GreedyClient {
    fn new(kind: GreedyKind) -> Self {
        let (connections, calls) = kind.connections_and_calls();
        // The puts use their own keys, so that the other clients' ranges keep their size.
        let value = placeholder(FLOOD_VALUE_BYTES).into();
        let put = PutRequest { key: key(WATCHED_PREFIX, 0).into(), value, ..template_put(0) };
        Self {
            stats: GreedyStats { kind, done: 0, rejected: 0, last_rejection: None },
            put: RequestTemplate::new(PUT, &put, WATCHED_PREFIX),
            noise: RandomText::new(3),
            watches: vec![None; connections * calls],
        }
    }

    /// Starts all calls on a new connection.
    fn start_calls(&mut self, connection: usize, token: Option<&str>, streams: &mut Streams) {
        // A client that logs in has no auth token yet.
        if let Some(token) = token.filter(|_| self.stats.kind != GreedyKind::Logins) {
            streams.set_token(AuthToken(token.to_owned()));
        }
        let (_, calls) = self.stats.kind.connections_and_calls();
        for call in connection * calls..(connection + 1) * calls {
            self.start_call(call, streams);
        }
    }

    fn start_call(&mut self, call: usize, streams: &mut Streams) {
        let token = call as u64;
        match self.stats.kind {
            GreedyKind::Absent | GreedyKind::Together | GreedyKind::Shared => {}
            GreedyKind::Ranges => streams.call(RANGE, &framed(&range_of(0, KEYS)), token),
            GreedyKind::Sorted => {
                let range = RangeRequest {
                    sort_order: SortOrder::Descend.into(),
                    sort_target: SortTarget::Value.into(),
                    ..range_from(0, if call.is_multiple_of(2) { SORTED_LIMIT } else { 0 }, 0)
                };
                streams.call(RANGE, &framed(&range), token);
            }
            GreedyKind::Watchers => {
                self.watches[call] =
                    Some((streams.open(WATCH, &encoded_watch(PREFIX, 1), token), 0));
            }
            GreedyKind::Progress => {
                let watchers = encoded_watch(PREFIX, 0).repeat(BURST_WATCHERS);
                self.watches[call] = Some((streams.open(WATCH, &watchers, token), 0));
            }
            GreedyKind::Puts => {
                let number = (self.stats.done + call) % KEYS;
                streams.call(PUT, self.put.fill([number], &mut self.noise), token);
            }
            GreedyKind::Logins => {
                streams.call(AUTHENTICATE, &framed(&authenticate_request(CLIENT)), token)
            }
            GreedyKind::Unread => {
                streams.call(RANGE, &framed(&range_of(0, UNREAD_KEYS)), token);
                self.stats.done += 1;
            }
        }
    }

    fn send_progress_burst(&self, streams: &mut Streams) {
        let request_union = Some(RequestUnion::ProgressRequest(WatchProgressRequest {}));
        if let Some((stream, _)) = self.watches[0] {
            streams.send(stream, &framed(&WatchRequest { request_union }).repeat(BURST));
        }
    }

    fn handle_event(&mut self, event: Event<'_>, streams: &mut Streams) {
        match event {
            Event::Message { token, body } => self.on_message(token as usize, body, streams),
            Event::Ended { token, result } => {
                match result {
                    Ok(()) => self.stats.done += 1,
                    Err(failure) => self.record_rejection(failure.to_string()),
                }
                self.start_call(token as usize, streams);
            }
        }
    }

    fn on_message(&mut self, call: usize, body: &[u8], streams: &mut Streams) {
        let Some((stream, received)) = &mut self.watches[call] else { return };
        let is_canceled = varint_field(body, CANCELED_FIELD) == 1;
        if self.stats.kind == GreedyKind::Watchers {
            let events = fields(body).filter(|(number, _)| *number == EVENTS_FIELD).count();
            self.stats.done += events;
            *received += events;
            if is_canceled || *received >= KEYS {
                *received = 0;
                streams.send(*stream, &encoded_watch(PREFIX, 1));
            }
        } else if fields(body).all(|(number, _)| number <= 2) {
            // A progress response has only a header and a watch ID.
            self.stats.done += 1;
        }
        if is_canceled {
            self.record_rejection("the server has canceled a watcher".to_owned());
        }
    }

    fn record_rejection(&mut self, reason: String) {
        self.stats.rejected += 1;
        self.stats.last_rejection = Some(reason);
    }
}

#[cfg(test)]
mod tests {
    use prost::Message;
    use proto::etcdserverpb::WatchResponse;

    use super::*;
    use crate::wire::{CallFailure, Connection};

    fn started_client(kind: GreedyKind) -> (GreedyClient, Streams) {
        let mut streams = Connection::new("member".to_owned()).streams;
        let mut client = GreedyClient::new(kind);
        client.start_calls(0, None, &mut streams);
        streams.unsent().clear();
        (client, streams)
    }

    #[test]
    fn together_has_each_greedy_client_once() {
        assert_eq!(GreedyKind::Together.clients(), GreedyKind::value_variants()[1..8]);
        assert_eq!(GreedyKind::Sorted.clients(), [GreedyKind::Sorted]);
        assert!(GreedyKind::Absent.clients().is_empty());
    }

    #[test]
    fn a_rejected_call_is_counted_and_retried() {
        let (mut client, mut streams) = started_client(GreedyKind::Sorted);
        assert_eq!(streams.tokens().len(), 64);
        let result = Err(CallFailure { code: Some(8), message: "no memory".to_owned() });
        client.handle_event(Event::Ended { token: 3, result }, &mut streams);
        assert_eq!((client.stats.done, client.stats.rejected), (0, 1));
        assert_eq!(streams.tokens().last(), Some(&3));
    }

    #[test]
    fn a_new_watcher_follows_one_that_has_caught_up() {
        let (mut client, mut streams) = started_client(GreedyKind::Watchers);
        let mut half = WatchResponse::default();
        half.events.resize(KEYS / 2, Default::default());
        let body = half.encode_to_vec();
        client.handle_event(Event::Message { token: 0, body: &body }, &mut streams);
        assert!(streams.unsent().is_empty());
        client.handle_event(Event::Message { token: 0, body: &body }, &mut streams);
        assert!(streams.unsent().ends_with(&encoded_watch(PREFIX, 1)));
        assert_eq!(client.stats.done, KEYS);
    }
}
