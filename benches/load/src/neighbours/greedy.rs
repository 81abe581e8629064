//! The greedy clients. They use [`wire`](crate::wire), so that the cores are busy with the server's
//! work and not with theirs. They repeat each request at once, also after a refusal.

use std::net::Ipv4Addr;
use std::thread;
use std::time::{Duration, Instant};

use clap::ValueEnum;
use proto::etcdserverpb::range_request::{SortOrder, SortTarget};
use proto::etcdserverpb::watch_request::RequestUnion;
use proto::etcdserverpb::{PutRequest, RangeRequest, WatchProgressRequest, WatchRequest};

use crate::message::{Noise, Template, blank, fields, key, number_of};
use crate::pace::Stop;
use crate::pool::Pool;
use crate::request::{PREFIX, PUT, RANGE, put_of, range_from};
use crate::users::{AUTHENTICATE, CLIENT, login};
use crate::watch::{WATCH, WATCHED, creation};
use crate::wire::{Broken, Event, StreamId, Streams, Token, framed};

/// The keys of the store. A range of all of them has 29 MB.
pub(super) const KEYS: usize = 100_000;

/// The address of all greedy clients.
const SOURCE: Ipv4Addr = Ipv4Addr::new(127, 0, 0, 2);

/// The limit of every second sorted range. The others return all keys.
const SORTED_LIMIT: usize = 500;

/// The keys of a range that is never read. All these ranges together exceed the member's memory.
const UNREAD_KEYS: usize = 10_000;

/// The length of the values in a flood of puts. The open puts have 16 MB together.
const FLOOD_VALUE_BYTES: usize = 16_000;

/// The progress requests that are sent at once, the time between two such bursts, and the watchers
/// of their stream.
const BURST: usize = 20_000;
const BURST_EVERY: Duration = Duration::from_secs(1);
const BURST_WATCHERS: usize = 100;

/// The longest time for which a client does not check whether it must stop.
const TURN_MAX: Duration = Duration::from_millis(20);

/// The numbers of two fields of a `WatchResponse`.
const CANCELED: u64 = 4;
const EVENTS: u64 = 11;

/// A kind of greedy client. The kinds run in this order.
#[derive(Clone, Copy, Debug, Eq, PartialEq, ValueEnum)]
pub(crate) enum Kind {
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

impl Kind {
    /// The clients of this kind. Each one gets a thread.
    pub(super) fn clients(self) -> Vec<Self> {
        let single = Self::value_variants().iter().copied().filter(|kind| kind.shape().0 > 0);
        single.filter(|kind| self == Self::Together || self == *kind).collect()
    }

    /// What [`Tally::done`] counts.
    pub(super) fn unit(self) -> &'static str {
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

    /// The connections of a single client, and the open calls of each.
    fn shape(self) -> (usize, usize) {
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

/// What a greedy client has achieved.
#[derive(Clone, Debug)]
pub(super) struct Tally {
    pub(super) kind: Kind,
    pub(super) done: usize,
    /// Calls that have failed, watchers that were canceled, and connections that were closed.
    pub(super) refused: usize,
    /// The reason of the last of them.
    pub(super) refusal: Option<String>,
}

/// Runs a single greedy client on this thread until `stop`.
pub(super) fn run(
    kind: Kind,
    endpoint: &str,
    token: Option<&str>,
    stop: &Stop,
) -> Result<Tally, Broken> {
    let (connections, _) = kind.shape();
    let mut pool = Pool::open_from(Some(SOURCE), &[endpoint.to_owned()], connections)?;
    let mut client = Greedy::new(kind);
    for number in 0..connections {
        client.begin_all(number, token, pool.streams(number));
        pool.flush(number)?;
    }
    let mut next_burst = Instant::now();
    while !stop.is_reached() {
        if kind == Kind::Unread {
            thread::sleep(TURN_MAX);
            continue;
        }
        if kind == Kind::Progress && Instant::now() >= next_burst {
            client.burst(pool.streams(0));
            next_burst += BURST_EVERY;
        }
        let until = Instant::now() + TURN_MAX;
        let losses = pool.turn_with_losses(until, &mut |event, streams| client.on(event, streams));
        for loss in losses? {
            client.refuse(loss.reason.to_string());
        }
        for number in 0..connections {
            // Connecting fails if the member was killed, and `stop` is then reached.
            if !pool.is_open(number) && pool.reopen(number).is_ok() {
                client.begin_all(number, token, pool.streams(number));
            }
        }
    }
    Ok(client.tally)
}

/// A range of `keys` keys that begins at the key with the number `from`.
pub(super) fn range_of(from: usize, keys: usize) -> RangeRequest {
    RangeRequest { range_end: key(PREFIX, from + keys).into(), ..range_from(from, 0, 0) }
}

/// The calls of a client. The token of a call is its position among all of them.
struct Greedy {
    tally: Tally,
    put: Template,
    noise: Noise,
    /// For each call that is a watch: its stream, and the events of its newest watcher.
    watches: Vec<Option<(StreamId, usize)>>,
}

impl Greedy {
    fn new(kind: Kind) -> Self {
        let (connections, calls) = kind.shape();
        // The puts have their own keys, so that the other clients' ranges keep their size.
        let value = blank(FLOOD_VALUE_BYTES).into();
        let put = PutRequest { key: key(WATCHED, 0).into(), value, ..put_of(0) };
        Self {
            tally: Tally { kind, done: 0, refused: 0, refusal: None },
            put: Template::new(PUT, &put, WATCHED),
            noise: Noise::new(3),
            watches: vec![None; connections * calls],
        }
    }

    /// Begins all calls of a new connection.
    fn begin_all(&mut self, connection: usize, token: Option<&str>, streams: &mut Streams) {
        // A client that logs in has no token yet.
        if let Some(token) = token.filter(|_| self.tally.kind != Kind::Logins) {
            streams.set_token(Token(token.to_owned()));
        }
        let (_, calls) = self.tally.kind.shape();
        for call in connection * calls..(connection + 1) * calls {
            self.begin(call, streams);
        }
    }

    fn begin(&mut self, call: usize, streams: &mut Streams) {
        let token = call as u64;
        match self.tally.kind {
            Kind::Absent | Kind::Together | Kind::Shared => {}
            Kind::Ranges => streams.call(RANGE, &framed(&range_of(0, KEYS)), token),
            Kind::Sorted => {
                let range = RangeRequest {
                    sort_order: SortOrder::Descend.into(),
                    sort_target: SortTarget::Value.into(),
                    ..range_from(0, if call.is_multiple_of(2) { SORTED_LIMIT } else { 0 }, 0)
                };
                streams.call(RANGE, &framed(&range), token);
            }
            Kind::Watchers => {
                self.watches[call] = Some((streams.open(WATCH, &creation(PREFIX, 1), token), 0));
            }
            Kind::Progress => {
                let watchers = creation(PREFIX, 0).repeat(BURST_WATCHERS);
                self.watches[call] = Some((streams.open(WATCH, &watchers, token), 0));
            }
            Kind::Puts => {
                let number = (self.tally.done + call) % KEYS;
                streams.call(PUT, self.put.fill([number], &mut self.noise), token);
            }
            Kind::Logins => streams.call(AUTHENTICATE, &framed(&login(CLIENT)), token),
            Kind::Unread => {
                streams.call(RANGE, &framed(&range_of(0, UNREAD_KEYS)), token);
                self.tally.done += 1;
            }
        }
    }

    fn burst(&self, streams: &mut Streams) {
        let request_union = Some(RequestUnion::ProgressRequest(WatchProgressRequest {}));
        if let Some((stream, _)) = self.watches[0] {
            streams.send(stream, &framed(&WatchRequest { request_union }).repeat(BURST));
        }
    }

    fn on(&mut self, event: Event<'_>, streams: &mut Streams) {
        match event {
            Event::Message { token, body } => self.on_message(token as usize, body, streams),
            Event::Ended { token, result } => {
                match result {
                    Ok(()) => self.tally.done += 1,
                    Err(failure) => self.refuse(failure.to_string()),
                }
                self.begin(token as usize, streams);
            }
        }
    }

    fn on_message(&mut self, call: usize, body: &[u8], streams: &mut Streams) {
        let Some((stream, received)) = &mut self.watches[call] else { return };
        let is_canceled = number_of(body, CANCELED) == 1;
        if self.tally.kind == Kind::Watchers {
            let events = fields(body).filter(|(number, _)| *number == EVENTS).count();
            self.tally.done += events;
            *received += events;
            if is_canceled || *received >= KEYS {
                *received = 0;
                streams.send(*stream, &creation(PREFIX, 1));
            }
        } else if fields(body).all(|(number, _)| number <= 2) {
            // A progress response has only a header and an ID.
            self.tally.done += 1;
        }
        if is_canceled {
            self.refuse("the server has canceled a watcher".to_owned());
        }
    }

    fn refuse(&mut self, reason: String) {
        self.tally.refused += 1;
        self.tally.refusal = Some(reason);
    }
}

#[cfg(test)]
mod tests {
    use prost::Message;
    use proto::etcdserverpb::WatchResponse;

    use super::*;
    use crate::wire::{Connection, Failure};

    fn begun(kind: Kind) -> (Greedy, Streams) {
        let mut streams = Connection::new("member".to_owned()).streams;
        let mut client = Greedy::new(kind);
        client.begin_all(0, None, &mut streams);
        streams.unsent().clear();
        (client, streams)
    }

    #[test]
    fn together_has_each_greedy_client_once() {
        assert_eq!(Kind::Together.clients(), Kind::value_variants()[1..8]);
        assert_eq!(Kind::Sorted.clients(), [Kind::Sorted]);
        assert!(Kind::Absent.clients().is_empty());
    }

    #[test]
    fn a_refused_call_is_counted_and_repeated() {
        let (mut client, mut streams) = begun(Kind::Sorted);
        assert_eq!(streams.tokens().len(), 64);
        let result = Err(Failure { code: Some(8), message: "no memory".to_owned() });
        client.on(Event::Ended { token: 3, result }, &mut streams);
        assert_eq!((client.tally.done, client.tally.refused), (0, 1));
        assert_eq!(streams.tokens().last(), Some(&3));
    }

    #[test]
    fn a_new_watcher_follows_one_that_has_caught_up() {
        let (mut client, mut streams) = begun(Kind::Watchers);
        let mut half = WatchResponse::default();
        half.events.resize(KEYS / 2, Default::default());
        let body = half.encode_to_vec();
        client.on(Event::Message { token: 0, body: &body }, &mut streams);
        assert!(streams.unsent().is_empty());
        client.on(Event::Message { token: 0, body: &body }, &mut streams);
        assert!(streams.unsent().ends_with(&creation(PREFIX, 1)));
        assert_eq!(client.tally.done, KEYS);
    }
}
