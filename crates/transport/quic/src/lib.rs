//! A [`Transport`](::transport::Transport) over QUIC.
//!
//! ```text
//!   send ──► queue per lane ─┐                              ┌─► a stream per lane ─────► Sink
//!   call ────────────────────┼─► one connection per peer ──┼─► a stream per question ─► Sink
//!   send_snapshot ──► pump ──┘      (TLS 1.3 over UDP)      ├─► a stream, paced ───────► Sink
//!   tunnel ────────────────────► a connection of its own ───┴─► a stream ─► HTTP server
//! ```
//!
//! The caller passes bound UDP sockets, on which the transport accepts connections. A *tunnel* is a
//! connection from a client that is not a member, or not yet. It carries HTTP, and the transport
//! passes it on to the caller. `wire` defines the encoding of the streams.
//!
//! # What it is good for
//!
//! It suits networks that lose packets, and members whose addresses change. A lost packet delays
//! only the streams whose bytes it contained. It is sent again after a round trip, without the
//! kernel's minimum of 200 ms. A connection survives a change of the client's address, including a
//! change by a NAT.
//!
//! All traffic is encrypted, and this process acknowledges packets instead of the kernel. That
//! takes processor time that gRPC over plain TCP does not need.
//!
//! # Invariants
//!
//! - Each lane is a stream of its own, and urgent lanes are sent first. A heartbeat waits neither
//!   for entries nor for a snapshot, even if their packets are lost or the peer does not read them.
//! - A client introduces itself before it sends anything else. Until then it may open one stream
//!   and send 64 KiB.
//! - No data is sent before the handshake is complete, and no session is resumed. So there is no
//!   0-RTT data, which an attacker could record and replay.
//! - Flow-control windows bound the data of a peer that this member has not read yet. The largest
//!   frame bounds the memory that a peer can occupy beside them.
//! - The invariants of `links` hold: which callers are admitted, when a snapshot is whole, and that
//!   everything that waits is bounded.
//!
//! # Known limits
//!
//! - Two members have one connection for each direction, and all traffic in that direction shares
//!   a congestion window. A path that becomes long while it is in use keeps the congestion control
//!   of a short one, and `quinn` calls its BBR experimental (`congestion`).
//! - The network must allow UDP with datagrams of 1200 bytes. The transport probes for larger ones.
//! - If a peer vanishes without closing its connection, this member notices after five seconds, or
//!   when the peer connects again.
//! - No peer is reported as [down](::transport::Sink::peer_down). A killed process closes no
//!   connection, and `quinn` does not deliver ICMP errors, which anyone could forge. A killed
//!   leader is therefore replaced after the election timeout, like a frozen one.
//!
//! # What it does not know
//!
//! The contents of frames, and the HTTP requests and answers of tunnels.
//!
//! # Where to start
//!
//! [`Quic`], then `link` for outgoing and `service` for incoming connections. `tuning` has the
//! limits and timeouts.

mod congestion;
mod dialer;
mod error_text;
#[cfg(feature = "fuzzing")]
pub mod fuzzing;
mod lanes;
mod link;
mod reverse;
mod rpc;
mod service;
mod snapshot;
mod transport;
mod tuning;
mod tunnel;
mod wire;

pub use links::{CALL_TIMEOUT, CONNECT_TIMEOUT, Options, SNAPSHOT_BYTES_PER_SECOND};

pub use self::transport::Quic;
pub use self::tunnel::{QuicTunnel, open_tunnel};
pub use self::wire::PROTOCOL;
