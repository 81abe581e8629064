//! Carries a lane without HTTP/2. The lane opens as a gRPC stream, and then moves to a raw
//! connection opened with an HTTP/1.1 upgrade. On such a connection, the thread that queues a frame
//! can write it to the socket directly, without waking another task.
//!
//! ```text
//!   sender                                                  receiver
//!     ── GET /etcdd/frames, Upgrade, same metadata as Frames ─►
//!     ◄── 101, then a ping byte at once and every second ──────
//!     ── length (4 bytes, big-endian) │ frame, repeated ──────►
//!     ── length 0xffffffff, as a pong for each later ping ────►
//! ```
//!
//! The first ping proves that the peer's HTTP server and all proxies support the upgrade. If it
//! does not arrive, the lane stays on gRPC.
//!
//! The upgrade also avoids the several copies that HTTP/2 makes of each entry. Starting with gRPC
//! keeps proxies working.

pub(crate) mod receiving;
mod sending;

use std::io;

use axum::http::{HeaderMap, HeaderValue, header};

pub(crate) use self::receiving::router;
pub(crate) use self::sending::{connect, respond_to_pings_until, send};
use crate::wire::PROTOCOL;

const PATH: &str = "/etcdd/frames";

/// The keep-alive byte that the receiver sends.
const PING: u8 = 0;

/// The special length with which the sender acknowledges a ping. No frame follows it.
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
