//! Lanes without HTTP/2. A lane opens as a gRPC stream, and then moves to a connection that an
//! HTTP/1 request has upgraded. Such a connection needs no task between a sender and its socket.
//!
//! ```text
//!   sender                                                  receiver
//!     ── GET /etcdd/frames, Upgrade, the metadata of Frames ──►
//!     ◄── 101, then one byte at once and every second ─────────
//!     ── length (4 bytes, big-endian) │ frame, and so on ─────►
//!     ── the length 0xffffffff, for each later byte ──────────►
//! ```
//!
//! The first byte shows that the peer's HTTP server and all proxies have passed the upgrade on.
//! Without it, the lane stays on gRPC.
//!
//! HTTP/2 also copies each entry several times. Opening with gRPC keeps earlier releases and
//! proxies working.

pub(crate) mod receiving;
mod sending;

use std::io;

use axum::http::{HeaderMap, HeaderValue, header};

pub(crate) use self::receiving::router;
pub(crate) use self::sending::{connect, pong_until, send};
use crate::wire::PROTOCOL;

const PATH: &str = "/etcdd/frames";

/// The byte with which the receiver tests the connection.
const PING: u8 = 0;

/// The length with which the sender answers. No frame follows it.
const PONG: u32 = u32::MAX;

fn upgrade_headers() -> HeaderMap {
    HeaderMap::from_iter([
        (header::CONNECTION, HeaderValue::from_static("upgrade")),
        (header::UPGRADE, HeaderValue::from_static(PROTOCOL)),
    ])
}

fn timed_out() -> io::Error {
    io::Error::new(io::ErrorKind::TimedOut, "keep-alive timed out")
}

#[cfg(test)]
mod tests;
