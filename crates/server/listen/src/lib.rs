//! Accepts connections, and serves HTTP/1 or HTTP/2 on them. The protocol is detected from the
//! client's first bytes.
//!
//! ```text
//!   BoundSockets ──► Listeners ──► serve: one task per connection
//!
//!   socket ─► Handshaker ─► CoalescingSocket ─► MeteredReader ─┐
//!   hyper ◄── AuthorityFixer ◄── TargetEscaper ◄───────────────┘
//! ```
//!
//! The caller provides the URLs to listen on, and a function that creates a service for each
//! connection. That function receives the client's address and the common name in its certificate.
//!
//! # Invariants
//!
//! - A connection can carry thousands of leases, watchers and calls, all of which fail if it
//!   closes. The server therefore never closes the connection of a well-behaved client. If a client
//!   sends too much, flow control applies backpressure. The limits are the constants in `serve.rs`,
//!   `coalescing.rs` and `requests.rs`. The exception is memory pressure, under which the server
//!   closes stalled connections, those with the most unread bytes, and those that exceed their
//!   client's share of the slots; see [`Listeners::with_memory_budget`] and `slots.rs`.
//! - A connection and all its requests stay on one thread. A busy connection yields to the others
//!   on that thread.
//!
//! # Out of scope
//!
//! The services, and the contents of requests and responses.
//!
//! # Where to start
//!
//! [`BoundSockets`], then [`Listeners::serve`].

mod authority;
mod closing;
mod coalescing;
mod escaping;
#[cfg(feature = "fuzzing")]
pub mod fuzzing;
mod handshake;
mod head_timer;
mod requests;
mod serve;
mod slots;
mod socket;
mod startup;
mod streams;
mod time_slices;
mod unread;
mod workers;

pub use handshake::{ClientInfo, Handshaker};
pub use serve::{
    BoundSockets, Keepalive, Listeners, Options, RouterFactory, connections_max, for_all_clients,
    log_descriptors_reserved,
};
pub use socket::{BindError, BoundAddresses, IncomingTunnels, PortSharing, Tunnel};
pub use startup::StartupGate;
pub use unread::RequestBody;
pub use workers::ConnectionThreads;
