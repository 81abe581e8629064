//! etcd's messages and services, generated from `proto/`.
//!
//! Each protobuf package has a module (`etcdserverpb`, `raftpb`, …). The module [`spliced`] has
//! answers for servers that send stored records without decoding them. [`Method`] lists the methods
//! of the services with their paths, and [`Reason`] the errors. [`DESCRIPTORS`] describes messages
//! that are converted to JSON.
//!
//! The features `client` and `server` add the gRPC services. Without them the crate does not need
//! `std`.
//!
//! # Invariants
//!
//! - `proto/` and etcd 3.7 agree in every name, number, type, label, default and presence. A test
//!   compares them with a table of etcd's own descriptors. Only `proto/etcdd/` is an addition.
//! - No decoded message is nested so deeply that it overflows a stack. Messages with deeper nesting
//!   are rejected.
//! - No message shows a password, the hash of one, or a token in its `Debug` output.
//! - A spliced message and its ordinary twin have the same encoding.
//!
//! # What it does not know
//!
//! Which fields are required, what they mean, and what a server does with them.
//!
//! # Where to start
//!
//! `proto/etcdserverpb/rpc.proto` has the API for clients. `proto/etcdserverpb/raft_internal.proto`
//! has the contents of log entries.

#![cfg_attr(not(any(feature = "client", feature = "server")), no_std)]

extern crate alloc;

mod compat;
pub mod describe;
mod diversion;
mod gateway;
mod generated;
pub mod limits;
mod message;
mod method;
mod migration;
mod nesting;
mod prefix;
mod reason;
mod registry;
mod rules;
mod secrets;
pub mod spliced;
mod traffic;
mod version;

pub use compat::MigrationAction;
pub use diversion::{
    DIVERTED, FAILOVER_HEADER, GO_CLIENT_HEADER, RESUME_POINT, RESUME_POINTS_HEADER,
};
pub use gateway::DESCRIPTORS;
pub use generated::etcdd::autopilot::v1 as autopilotpb;
pub use generated::etcdd::history::v1 as historypb;
pub use generated::etcdd::inspect::v1 as inspectpb;
pub use generated::etcdd::limits::v1 as limitspb;
pub use generated::etcdd::migrate::v1 as migratepb;
pub use generated::etcdd::repair::v1 as repairpb;
pub use generated::etcdd::upgrade::v1 as upgradepb;
pub use generated::{
    authpb, etcdserverpb, health, leasepb, membershippb, mvccpb, raftpb, snappb, v3electionpb,
    v3lockpb, walpb,
};
pub use method::{Method, OwnMethod};
pub use migration::{OUT_OF_SERVICE, V2_DEPTH_MAX};
pub use nesting::NESTING_MAX;
pub use prefix::prefix_end;
pub use reason::Reason;
pub use rules::ApplyRule;
pub use version::{ETCD_VERSION, RELEASE_HEADER, V2_PROBE_REVISION};
