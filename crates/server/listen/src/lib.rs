//! Accepts connections and serves HTTP/1 or HTTP/2 on them. The client's first bytes decide which.
//!
//! ```text
//!   Bound ──► Listening ──► serve: a task per connection
//!               socket ─► Handshaker ─► Gathering ─► Metered ─► Escaping ─► Tolerant ─► hyper
//! ```
//!
//! The caller passes the URLs at which to listen, and a function that makes a service for each
//! connection. That function gets the client's address and the name in its certificate.
//!
//! # Invariants
//!
//! - A connection may carry thousands of leases, watchers and calls, and all of them fail if it
//!   ends. So nothing that an honest client does may end it. If a client sends too much, flow
//!   control holds it back. The limits are the constants in `serve.rs`, `gathering.rs` and
//!   `requests.rs`. The exception is a connection that holds memory that other clients need, and
//!   has stalled or has the most unread bytes; see [`Listeners::with_memory_budget`].
//! - A connection stays on one thread, with all its requests. A busy one takes turns with the
//!   others on that thread.
//!
//! # What it does not know
//!
//! The services, and the contents of requests and answers.
//!
//! # Where to start
//!
//! [`BoundSockets`], then [`Listeners::serve`].

mod authority;
mod closing;
mod coalescing;
mod escaping;
mod handshake;
mod head_timer;
mod requests;
mod serve;
mod socket;
mod startup;
mod streams;
mod time_slices;
mod unread;
mod workers;

pub use handshake::Handshaker;
pub use serve::{
    BoundSockets, ClientInfo, Keepalive, Listeners, Options, connections_max, for_all_clients,
    log_descriptors,
};
pub use socket::{BindError, IncomingTunnels, PortSharing, Tunnel};
pub use startup::StartupGate;
pub use unread::RequestBody;
pub use workers::ConnectionThreads;

// Released names, which programs may still use.
#[cfg_attr(not(semver_check), doc(hidden))]
pub use self::{IncomingTunnels as Visitors, Tunnel as Passage};
