//! The contract for etcd's client API: one asynchronous trait for each service.
//!
//! ```text
//!   front ends: gRPC, JSON, v2 ─┐                      ┌─► a running member
//!   client::Client, etcdctl ────┴─► Services ─► layers ┼─► a remote cluster
//!                                                      └─► a snapshot or a directory
//! ```
//!
//! A call takes its [`Caller`] and etcd's request. It returns etcd's answer, or a [`Status`] with
//! etcd's code and text. Each method has a default that returns [`unsupported`], so an
//! implementation writes only the calls that it has. A layer replaces some fields of [`Services`]
//! with services that call the former ones; [`forward!`] writes the calls that it does not change.
//!
//! # Invariants
//!
//! - The implementation that owns the data checks requests and permissions. A front end or a layer
//!   passes the caller on, and gives it nothing that the implementation would refuse.
//! - A method whose name ends with `_spliced` gives the same answers as the one without that end.
//! - A stream of answers ends after its first error. Dropping it ends the call.
//! - The end of a stream of watch requests does not end the watchers.
//!
//! # What it does not know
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
pub use self::spliced::{Messages, RestOfRange, SplicedRange, WatchPiece, joined, recoded};
pub use self::status::{exhausted, status, unsupported};
pub use self::trace::{Attribute, OpenStep, Step, Trace, Tracer, Traces};
