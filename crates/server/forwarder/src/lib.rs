//! The equivalent of etcd's gateway: a TCP proxy that forwards each connection to one cluster
//! member.
//!
//! ```text
//!   client ──► accept ──► choose an active endpoint ──► connect ──► copy both ways
//!                            ▲ reachable again             │ fails
//!                            └── inactive, retried later ◄─┘
//! ```
//!
//! # Invariants
//!
//! - Each connection tries each endpoint at most once, and is closed if none accepts it.
//! - Half-closes are forwarded: if one side stops sending, the other direction stays open.
//!
//! # Out of scope
//!
//! The gateway does not interpret the bytes that it forwards. TLS passes through, and terminates at
//! the member.
//!
//! # Where to start
//!
//! [`start`], then `balancer.rs`.

mod balancer;
mod forward;

pub use self::balancer::Endpoint;
pub use self::forward::{Config, Error, resolve_to_listener, start};
