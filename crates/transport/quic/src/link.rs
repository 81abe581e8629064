//! The outgoing QUIC connection to one peer: connects, sends this member's hello, writes the frames
//! of all three lanes, and reconnects after a failure.

use std::fmt::Display;
use std::sync::Arc;
use std::time::Instant;

use links::LinkError;
use links::{HelloRejection, PeerHello};
use quinn::{Connection, ConnectionError};
use tokio::time;
use tracing::{info, warn};
use transport::Lane;
use urls::Url;

use crate::dialer::{QuicLink, QuicLinkState};
use crate::error_text::describe_error;
use crate::lanes::{connection_lost, open_lanes, send_frames};
use crate::reverse;
use crate::wire::{self, StreamFailure};

/// Stream priorities: `quinn` sends data with a higher priority first. RPCs are as urgent as log
/// entries, and snapshots are the least urgent.
pub(crate) const RPC_PRIORITY: i32 = 2;
pub(crate) const SNAPSHOT_PRIORITY: i32 = 0;

/// Why a connection ended, or could not be opened.
struct Disconnection {
    reason: String,
    rejection: Option<HelloRejection>,
}

/// Keeps the peer connected until the task is dropped. `incarnation` identifies this run of the
/// local transport, so that the peer can detect a restart.
pub(crate) async fn run(link: Arc<QuicLink>, incarnation: u64) {
    let mut last_error = String::new();
    loop {
        let reason = connect_and_send(&link, incarnation).await;
        link.set_connection_state(QuicLinkState::Closed);
        // The peer was connected since the last warning, so log even a repeated error.
        if link.is_lane_dialed(Lane::Heartbeat) {
            last_error.clear();
        }
        Lane::ALL.into_iter().for_each(|lane| link.set_lane_dialed(lane, None));
        // Drop the queued frames, which would be stale by the time a retry succeeds. If any were
        // dropped or may have been lost in flight, report the peer as unreachable.
        let lanes_with_losses = link.queues.iter().filter(|queue| queue.clear()).count();
        if lanes_with_losses > 0 {
            link.local.sink.unreachable(link.peer.id);
        }
        // Log only when the error changes, so that a peer that is down does not flood the log.
        if reason != last_error {
            warn!(
                "local-member-id" = %link.local.options.id,
                "remote-peer-id" = %link.peer.id,
                "error" = reason,
                "lost QUIC connection with remote peer"
            );
            last_error = reason;
        }
        link.wait_for_retry().await;
    }
}

/// Connects to the peer, and sends frames until the connection ends. Returns the reason why it
/// ended.
async fn connect_and_send(link: &QuicLink, incarnation: u64) -> String {
    let connect = async {
        let connected =
            time::timeout(link.local.options.connect_timeout, connect(link, incarnation));
        let connected = connected.await;
        let timed_out = |_| Err(Disconnection::new("the peer did not answer in time"));
        let connected = connected.unwrap_or_else(timed_out);
        let (connection, peer_incarnation) =
            connected.map_err(|disconnection| LinkError::Broken(disconnection.report(link)))?;
        // Open the lanes as part of the attempt, so that a failure to open them also increases the
        // backoff.
        match open_lanes(&connection).await {
            Ok(lanes) => Ok((connection, peer_incarnation, lanes)),
            Err(failure) => {
                Err(LinkError::Broken(close_connection(&connection, failure).report(link)))
            }
        }
    };
    let (connection, peer_incarnation, [mut heartbeat, mut append, mut bulk]) =
        match link.try_connect(connect).await {
            Ok(connected) => connected,
            Err(reason) => return reason.to_string(),
        };
    let now = Some(Instant::now());
    Lane::ALL.into_iter().for_each(|lane| link.set_lane_dialed(lane, now));
    link.set_connection_state(QuicLinkState::Open {
        connection: connection.clone(),
        incarnation: peer_incarnation,
    });
    info!(
        "local-member-id" = %link.local.options.id,
        "remote-peer-id" = %link.peer.id,
        "remote-addr" = %connection.remote_address(),
        "established QUIC connection with remote peer"
    );
    let reader = |lane: Lane| link.queues[lane as usize].new_reader();
    let failure = tokio::select! {
        failure = send_frames(&mut heartbeat, reader(Lane::Heartbeat)) => failure,
        failure = send_frames(&mut append, reader(Lane::Append)) => failure,
        failure = send_frames(&mut bulk, reader(Lane::Bulk)) => failure,
        failure = link.local.dialer.distrusted(&connection) => failure,
        // This branch also detects a closed connection, which an idle lane would not.
        Err(failure) = reverse::receive(link, &connection) => failure,
    };
    close_connection(&connection, failure).report(link)
}

/// Connects to the peer's current URL, and exchanges the hello. Returns the connection and the
/// peer's incarnation.
async fn connect(link: &QuicLink, incarnation: u64) -> Result<(Connection, u64), Disconnection> {
    let Some(url) = link.url() else { return Err(Disconnection::new("the peer has no URL")) };
    let connect_error =
        |reason: &dyn Display| Disconnection::new(format!("cannot connect to {url}: {reason}"));
    let parsed: Url = url.parse().map_err(|error| connect_error(&error))?;
    if !parsed.is_quic() {
        return Err(connect_error(&"this transport needs a URL with the scheme quic"));
    }
    let connection = link.local.dialer.connect(parsed.host(), parsed.port()).await;
    let connection = connection.map_err(|error| connect_error(&error))?;
    let hello = PeerHello::new(&link.local.options, link.peer.id);
    let handshake = async {
        let (mut send, mut recv) = connection.open_bi().await.map_err(connection_lost)?;
        send.write_all(&wire::write_hello(&hello, incarnation)).await?;
        let record = wire::read_record(&mut recv, wire::HELLO_BYTES_MAX).await?;
        wire::read_hello_ack(record)
    };
    match handshake.await {
        Ok(incarnation) => Ok((connection, incarnation)),
        Err(failure) => Err(close_connection(&connection, failure)),
    }
}

/// Closes the connection, and returns why it ended: its close reason if it was already closed, and
/// otherwise `failure`.
fn close_connection(connection: &Connection, failure: StreamFailure) -> Disconnection {
    let disconnection = match connection.close_reason() {
        Some(ConnectionError::ApplicationClosed(close)) => Disconnection {
            reason: String::from_utf8_lossy(&close.reason).into_owned(),
            rejection: wire::parse_close_code(close.error_code),
        },
        Some(error) => Disconnection::new(describe_error(&error)),
        None => Disconnection::new(failure.to_string()),
    };
    connection.close(wire::CLOSE_NORMAL, b"");
    if disconnection.reason.is_empty() {
        return Disconnection {
            reason: "the peer closed the connection".to_owned(),
            ..disconnection
        };
    }
    disconnection
}

impl Disconnection {
    fn new(reason: impl Into<String>) -> Self {
        Self { reason: reason.into(), rejection: None }
    }

    /// Returns the reason as text. If the peer rejected this member as removed, also notifies the
    /// sink.
    fn report(self, link: &QuicLink) -> String {
        if self.rejection == Some(HelloRejection::Removed) {
            link.local.sink.removed(link.peer.id);
        }
        self.reason
    }
}

/// Returns the connection to a peer, or `None` if the peer is disconnected. If the first connection
/// attempt has not finished, waits for it.
pub(crate) async fn current_connection(link: &QuicLink) -> Option<Connection> {
    let mut changes = link.watch_connection_state();
    let first_result =
        changes.wait_for(|state| !matches!(state, QuicLinkState::FirstAttemptPending)).await;
    match first_result.as_deref() {
        Ok(QuicLinkState::Open { connection, .. }) => Some(connection.clone()),
        _ => None,
    }
}
