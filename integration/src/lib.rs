//! The support library for black-box tests: clusters of real server processes, and clients that
//! connect to them.
//!
//! The server can be any binary that accepts etcd's flags. The environment variable `ETCDD_BIN`
//! selects it; the default is the etcdd of the same build. A test can kill, pause and add members.
//! It can send requests with a gRPC client, with `etcdctl`, or with client applications in other
//! languages, which request fault injection themselves.
//!
//! ```text
//!   test ──► Cluster ──► Member ──► Process     one server process per member, with its log
//!     │         └─► Client, Etcdctl             requests over gRPC and from the command line
//!     ├──► Load ──► Ledger                      writers, and the writes that were acknowledged
//!     ├──► PinnedLoad                           clients pinned to each member, while members fail
//!     ├──► Workload                             writers, watchers and leases, as in Kubernetes
//!     └──► run_script                           a client application that requests faults
//! ```
//!
//! # Invariants
//!
//! - Dropping a value kills its processes and removes its directories. A failed test keeps its logs
//!   and prints their path.
//! - Every wait is for a condition and has a timeout. No test sleeps for a fixed time.
//! - `ETCDD_BIN` may point to upstream etcd, to check that a test describes etcd's behavior. Tests
//!   of features that only etcdd has then fail.
//!
//! # Dependencies
//!
//! This crate does not depend on the server's crates. It uses only the interfaces that are
//! available to every client.
//!
//! # Where to start
//!
//! Read [`Cluster::start`], then `tests/blackbox`, which has one file per topic.
//! `integration/setup` installs the upstream etcd binaries.

mod cgroup;
mod client;
mod cluster;
mod etcdctl;
mod load;
mod machine;
mod member;
mod pinned;
mod raw;
mod relay;
mod retry;
mod script;
mod tools;
mod workload;

pub use cgroup::Cgroup;
pub use client::{Client, Consistency, Dialer, Record, RequestError, Status, User};
pub use cluster::{Cluster, JoinMode};
pub use etcdctl::Etcdctl;
pub use harness::{Process, WAIT_MAX, eventually, free_address, postgres, succeed};
pub use load::{Ledger, Load};
pub use machine::Machine;
pub use member::{Member, MemberNetwork};
pub use pinned::PinnedLoad;
pub use relay::Relay;
pub use retry::{LEASE_EXPIRED, OTHER_LEADER, retry_if_flaky};
pub use script::run_script;
pub use tools::{PREVIOUS_RELEASE, Server, Tools};
pub use workload::Workload;
