//! Keeps a peer connected and sends the frames of its lanes.

use std::fmt::Display;
use std::sync::Arc;
use std::time::Instant;

use links::LinkError;
use links::{Introduction, Refusal};
use quinn::{Connection, ConnectionError};
use tokio::time;
use tracing::{info, warn};
use transport::Lane;
use urls::Url;

use crate::dialer::{PeerLink, Way};
use crate::lanes::{fill, lanes, lost};
use crate::reverse;
use crate::wire::{self, Broken};
use crate::words::in_words;

/// Priorities of streams: `quinn` sends the data of higher ones first. Requests are as urgent as
/// entries, and snapshots are the least urgent.
pub(crate) const QUESTION_PRIORITY: i32 = 2;
pub(crate) const SNAPSHOT_PRIORITY: i32 = 0;

/// Why a connection ended, or could not be opened.
struct End {
    why: String,
    refusal: Option<Refusal>,
}

/// Keeps the peer connected until the task is dropped. `life` is this member's own, see `wire`.
pub(crate) async fn run(line: Arc<PeerLink>, life: u64) {
    let mut complained = String::new();
    loop {
        let why = session(&line, life).await;
        line.keep(Way::Closed);
        // The peer was connected since the last warning, so the same reason is logged again.
        if line.is_open(Lane::Heartbeat) {
            complained.clear();
        }
        Lane::ALL.into_iter().for_each(|lane| line.set_open(lane, None));
        // Waiting frames would be outdated when the next attempt succeeds. Frames that were sent
        // may be lost.
        let lost = line.queues.iter().filter(|queue| queue.clear()).count();
        if lost > 0 {
            line.local.sink.unreachable(line.peer.id);
        }
        // Each reason is logged once, because a peer that is away would fill the log.
        if why != complained {
            warn!(
                "local-member-id" = %line.local.options.id,
                "remote-peer-id" = %line.peer.id,
                "error" = why,
                "lost QUIC connection with remote peer"
            );
            complained = why;
        }
        line.pause().await;
    }
}

/// Connects to the peer and sends frames until the connection ends. Returns why it ended.
async fn session(line: &PeerLink, life: u64) -> String {
    let connect = async {
        let connected = time::timeout(line.local.options.connect_timeout, connect(line, life));
        let connected = connected.await;
        let late = |_| Err(End::of("the peer did not answer in time"));
        let connected = connected.unwrap_or_else(late);
        let (connection, peers_life) =
            connected.map_err(|end| LinkError::Broken(end.reason(line)))?;
        // The attempt includes the lanes, so that a failure to open them also prolongs the next
        // pause.
        match lanes(&connection).await {
            Ok(lanes) => Ok((connection, peers_life, lanes)),
            Err(broken) => Err(LinkError::Broken(ended(&connection, broken).reason(line))),
        }
    };
    let (connection, peers_life, [mut heartbeat, mut append, mut bulk]) =
        match line.attempt(connect).await {
            Ok(connected) => connected,
            Err(why) => return why.to_string(),
        };
    let now = Some(Instant::now());
    Lane::ALL.into_iter().for_each(|lane| line.set_open(lane, now));
    line.keep(Way::Open { connection: connection.clone(), life: peers_life });
    info!(
        "local-member-id" = %line.local.options.id,
        "remote-peer-id" = %line.peer.id,
        "remote-addr" = %connection.remote_address(),
        "established QUIC connection with remote peer"
    );
    let outgoing = |lane: Lane| line.queues[lane as usize].outgoing();
    let broken = tokio::select! {
        broken = fill(&mut heartbeat, outgoing(Lane::Heartbeat)) => broken,
        broken = fill(&mut append, outgoing(Lane::Append)) => broken,
        broken = fill(&mut bulk, outgoing(Lane::Bulk)) => broken,
        // This also notices the end of the connection, which a lane without frames does not.
        Err(broken) = reverse::receive(line, &connection) => broken,
    };
    ended(&connection, broken).reason(line)
}

/// Connects to the peer's current URL and introduces this member. Returns the connection and the
/// peer's life.
async fn connect(line: &PeerLink, life: u64) -> Result<(Connection, u64), End> {
    let Some(url) = line.url() else { return Err(End::of("the peer has no URL")) };
    let in_vain = |why: &dyn Display| End::of(format!("cannot connect to {url}: {why}"));
    let place: Url = url.parse().map_err(|error| in_vain(&error))?;
    if !place.is_quic() {
        return Err(in_vain(&"this transport needs a URL with the scheme quic"));
    }
    let connection = line.local.dialer.connect(place.host(), place.port()).await;
    let connection = connection.map_err(|error| in_vain(&error))?;
    let introduction = Introduction::new(&line.local.options, line.peer.id);
    let welcome = async {
        let (mut send, mut recv) = connection.open_bi().await.map_err(lost)?;
        send.write_all(&wire::write_introduction(&introduction, life)).await?;
        let record = wire::read_record(&mut recv, wire::INTRODUCTION_BYTES_MAX).await?;
        wire::read_welcome(record)
    };
    match welcome.await {
        Ok(life) => Ok((connection, life)),
        Err(broken) => Err(ended(&connection, broken)),
    }
}

/// Why the connection has ended. If it has not ended yet, closes it because of `broken`.
fn ended(connection: &Connection, broken: Broken) -> End {
    let end = match connection.close_reason() {
        Some(ConnectionError::ApplicationClosed(close)) => End {
            why: String::from_utf8_lossy(&close.reason).into_owned(),
            refusal: wire::refusal(close.error_code),
        },
        Some(error) => End::of(in_words(&error)),
        None => End::of(broken.to_string()),
    };
    connection.close(wire::GONE, b"");
    if end.why.is_empty() {
        return End { why: "the peer closed the connection".to_owned(), ..end };
    }
    end
}

impl End {
    fn of(why: impl Into<String>) -> Self {
        Self { why: why.into(), refusal: None }
    }

    /// The reason as text. If the peer refuses this member as removed, reports that to the sink.
    fn reason(self, line: &PeerLink) -> String {
        if self.refusal == Some(Refusal::Removed) {
            line.local.sink.removed(line.peer.id);
        }
        self.why
    }
}

/// The connection to a peer, or `None` if the peer is not connected. If there was no attempt to
/// connect yet, waits for the result of the first one.
pub(crate) async fn connection(line: &PeerLink) -> Option<Connection> {
    let mut changes = line.changes();
    let tried = changes.wait_for(|way| !matches!(way, Way::Untried)).await;
    match tried.as_deref() {
        Ok(Way::Open { connection, .. }) => Some(connection.clone()),
        _ => None,
    }
}
