//! etcd's client API as Rust traits, with one asynchronous trait per service.
//!
//! ```text
//!   front ends: gRPC, JSON, v2 ─┐                      ┌─► a running member
//!   client::Client, etcdctl ────┴─► Services ─► layers ┼─► a remote cluster
//!                                                      └─► a snapshot or a directory
//! ```
//!
//! Each method takes a [`Caller`] and etcd's request message. It returns etcd's response, or a
//! [`Status`] with etcd's code and message. Every method defaults to returning [`unsupported`], so
//! an implementation defines only the calls that it supports. A layer is middleware: it replaces
//! some fields of [`Services`] with services that wrap the originals, and uses [`forward!`] for the
//! calls that it leaves unchanged.
//!
//! # Invariants
//!
//! - The implementation that owns the data validates requests and checks permissions. A front end
//!   or layer passes the [`Caller`] on, and never returns data that the implementation would deny
//!   to that caller.
//! - A method whose name ends in `_spliced` returns the same response as the method without that
//!   suffix, but with its key-value records still protobuf-encoded.
//! - A response stream ends after its first error. Dropping the stream cancels the call.
//! - Closing the request stream of a watch call does not cancel its watchers.
//!
//! # Out of scope
//!
//! Sockets, and which implementations and front ends exist.
//!
//! # Where to start
//!
//! [`Services`], then [`Kv`]. [`Unsupported`] is the simplest implementation. `suite` (feature
//! `suite`) contains the tests that every implementation must pass.

mod caller;
mod connection;
mod contract;
mod data;
mod extensions;
mod forward;
pub mod refusal;
mod request;
mod spliced;
mod status;
#[cfg(feature = "suite")]
pub mod suite;
mod trace;
#[cfg(feature = "v2")]
pub mod v2;

pub use async_trait::async_trait;
pub use tonic::{Code, Status};

pub use self::caller::{Caller, Failover, metadata};
pub use self::connection::{Connection, ConnectionBudget, PayloadKind, Taken, Unsent};
pub use self::contract::{
    Auth, Cluster, Election, Health, Inspect, Kv, Lease, Lock, Maintenance, Repair, Services,
    Unsupported, Watch,
};
pub use self::data::Data;
pub use self::extensions::{Autopilot, History, Limits, Migrate, Upgrade};
pub use self::request::{RequestGrant, Unfinished};
pub use self::spliced::{Messages, RestOfRange, SplicedRange, WatchChunk, joined, recoded};
pub use self::status::{exhausted, status, unsupported};
pub use self::trace::{Attribute, OpenStep, Step, Trace, Tracer, Traces};
