//! etcd's protobuf messages and gRPC services, generated from `proto/`.
//!
//! Each protobuf package has a module (`etcdserverpb`, `raftpb`, …). The [`spliced`] module has
//! response types that let a server send stored records without decoding them. [`Method`] lists the
//! RPCs with their paths, and [`Reason`] lists etcd's errors. [`DESCRIPTORS`] describes the
//! messages that are converted to JSON.
//!
//! The `client` and `server` features add the gRPC services. Without them, the crate is `no_std`.
//!
//! # Invariants
//!
//! - `proto/` matches etcd 3.7 in every name, number, type, label, default and field presence. A
//!   test compares it with a table of etcd's own descriptors. The only addition is `proto/etcdd/`.
//! - No decoded message is nested deeply enough to overflow a stack. Deeper nesting is rejected.
//! - No message shows a password, a password hash or a token in its `Debug` output.
//! - A spliced message has the same encoding as its ordinary counterpart.
//!
//! # Out of scope
//!
//! This crate does not define which fields are required, what they mean, or how a server handles
//! them.
//!
//! # Where to start
//!
//! `proto/etcdserverpb/rpc.proto` defines the client API. `proto/etcdserverpb/raft_internal.proto`
//! defines the contents of Raft log entries.

#![cfg_attr(not(any(feature = "client", feature = "server")), no_std)]

extern crate alloc;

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
