//! etcd's gateway: forwards each TCP connection to one member of a cluster.
//!
//! ```text
//!   client ──► accept ──► Rotation: choose an active endpoint ──► connect ──► copy both ways
//!                            ▲ answers again                         │ fails
//!                            └───────── inactive, tried after each delay ◄┘
//! ```
//!
//! # Invariants
//!
//! - A connection tries each endpoint at most once. It is closed if none accepts it.
//! - If one side ends its direction of a connection, the other direction stays open.
//!
//! # What it does not know
//!
//! The bytes that it forwards. TLS passes through it, and ends at the member.
//!
//! # Where to start
//!
//! [`start`], then `rotation.rs`.

mod forward;
mod rotation;

pub use self::forward::{Config, Error, resolves_to, start};
pub use self::rotation::Endpoint;
