//! A [`Transport`](::transport::Transport) over QUIC.
//!
//! ```text
//!   send ──► queue per lane ─┐                             ┌─► a stream per lane ─────► Sink
//!   call ────────────────────┼─► one connection per peer ──┼─► a stream per RPC ──────► Sink
//!   send_snapshot ───────────┘      (TLS 1.3 over UDP)     └─► a rate-limited stream ─► Sink
//!   open_tunnel ───────────────► a dedicated connection ─────► a stream ─► HTTP server
//! ```
//!
//! The transport accepts connections on UDP sockets that the caller has bound. A *tunnel* is a
//! connection that carries HTTP requests from a non-member, such as a member that has not joined
//! yet. The transport passes each tunnel to the caller's HTTP server. The `wire` module defines the
//! encoding of the streams.
//!
//! # What it is good for
//!
//! It suits lossy networks, and members whose addresses change. A lost packet only delays the
//! streams whose data it contained, and is retransmitted after a round trip, without the kernel's
//! 200 ms minimum for TCP. A connection survives a change of the client's address, including NAT
//! rebinding.
//!
//! All traffic is encrypted, and packets are acknowledged in user space instead of the kernel. That
//! costs more CPU time than gRPC over plain TCP.
//!
//! # Invariants
//!
//! - Each lane has its own stream, and urgent lanes are sent first. A heartbeat never waits for
//!   entries or for a snapshot, even if their packets are lost or the peer does not read them.
//! - A member first sends its hello. Until the hello is accepted, a client may only open one stream
//!   and send 64 KiB.
//! - No data is sent before the handshake is complete, and TLS sessions are never resumed. So there
//!   is no 0-RTT data, which an attacker could replay.
//! - Flow-control windows bound a peer's unread data. The frame size limit bounds the additional
//!   memory that a peer can occupy.
//! - The invariants of the `links` crate apply: which callers are admitted, when a snapshot counts
//!   as complete, and that every queue is bounded.
//!
//! # Known limits
//!
//! - Two members have one connection per direction, and all traffic in that direction shares a
//!   congestion window.
//! - The congestion controller is chosen by the lowest round-trip time so far, so a connection
//!   stays on Cubic if its latency rises later. Distant peers use BBR, which `quinn` considers
//!   experimental. See the `congestion` module.
//! - The network must allow UDP datagrams of 1200 bytes. The transport probes for a larger MTU.
//! - If a peer vanishes without closing its connection, this member detects that after five
//!   seconds, or when the peer reconnects.
//! - A peer is never reported as [down](::transport::Sink::peer_down). A killed process does not
//!   close its connections, and `quinn` does not deliver ICMP errors, which are easy to forge. A
//!   killed leader is therefore replaced only after the election timeout, like a frozen one.
//!
//! # Out of scope
//!
//! This crate does not parse frames, or the HTTP requests and responses in tunnels.
//!
//! # Where to start
//!
//! [`Quic`], then the `link` module for outgoing connections, and `service` for incoming ones.
//! `tuning` has the limits and timeouts.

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
