//! The state that a transport keeps for its peers, independent of the protocol.
//!
//! ```text
//!   send ──► Queue per lane ──► Outgoing ──► a connection
//!   a peer connects ──► Introduction ──► Peers::admit ──► admitted, or a Refusal
//!   call ──► Peers::call ──► a request and its one result
//!   send_snapshot ──► Departing ──► pieces, at a bounded rate ──► Arrivals ──► Sink
//! ```
//!
//! `transport-grpc`, `transport-quic` and `transport-etcd` pass the calls of a
//! [`Transport`](transport::Transport) and everything they receive to this crate. They get batches
//! of frames, verdicts about callers and pieces of snapshots to send. Each of them adds only how it
//! connects and how it encodes.
//!
//! # Invariants
//!
//! - Every queue and table is bounded: frames of a lane, requests, snapshots, and members that
//!   are not yet known here.
//! - There is at most one attempt to connect to a peer at a time, and all its lanes share the
//!   outcome.
//! - A peer is reported as down only if it has no stream in either direction, and refuses
//!   connections.
//! - Frames use a connection that the peer has opened only while dialing fails, and only if its
//!   [source](ConnectionSource) is trusted. Requests and snapshots never do.
//! - A request and a snapshot have exactly one result, however they end.
//! - A snapshot counts as arrived only if the receiver finds the length and checksum that the
//!   sender computed, and the receiver's sink accepted it. etcd's protocol has neither length nor
//!   checksum, and only marks the end.
//! - Nothing from a member of another cluster, from a removed member or for another member reaches
//!   the sink.
//!
//! # What it does not know
//!
//! Sockets, certificates, and the contents of frames.
//!
//! # Where to start
//!
//! [`Peers`], then [`PeerLink`].

mod attempts;
mod error;
mod inbound;
mod introduction;
mod meter;
mod options;
mod peers;
mod presence;
mod question;
mod queue;
mod refused_peers;
mod remote;
mod snapshot;
#[cfg(feature = "suite")]
pub mod suite;

pub use self::error::LinkError;
pub use self::inbound::ConnectionSource;
pub use self::introduction::{Introduction, Refusal, lane_name};
pub use self::meter::{Meter, Meters};
pub use self::options::{CALL_TIMEOUT, CONNECT_TIMEOUT, Options, SNAPSHOT_BYTES_PER_SECOND};
pub use self::peers::{Dialer, LocalMember, Peers};
pub use self::presence::OpenStream;
pub use self::question::{NoAnswer, answer};
pub use self::queue::{BATCH_BYTES_MAX, LANE_BYTES_MAX, Outgoing, Queue};
pub use self::remote::{InboundLink, PeerLink, Remote};
pub use self::snapshot::{
    IncomingSnapshots, OutgoingSnapshot, PIECE_BYTES_MAX, Piece, SILENCE_MAX, TransferError,
};
