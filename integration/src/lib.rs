//! Tools for black-box tests: clusters of real server processes, and clients that connect to them.
//!
//! The server is any program that accepts etcd's flags. The variable `ETCDD_BIN` names it; the
//! default is the etcdd of the same build. A test can kill, pause and add members. It can send
//! requests with a gRPC client, with `etcdctl`, and with client programs in other languages, which
//! ask for faults themselves.
//!
//! ```text
//!   test ──► Cluster ──► Member ──► Process     one server process per member, with its log
//!     │         └─► Client, Etcdctl             requests by gRPC and by the command line
//!     ├──► Load ──► Ledger                      writers, and the writes that were acknowledged
//!     ├──► PinnedLoad                           clients at each member, while members fail
//!     ├──► Workload                             writers, watchers and leases, as in Kubernetes
//!     └──► run_script                           a client program that asks for faults
//! ```
//!
//! # Invariants
//!
//! - Dropping a value ends its processes and removes its folders. A failed test keeps its logs and
//!   prints their path.
//! - Every wait is for a condition and has a timeout. No test sleeps for a fixed time.
//! - `ETCDD_BIN` may name etcd itself, to check that a test describes etcd's behaviour. Tests of
//!   features that only etcdd has then fail.
//!
//! # What it does not know
//!
//! The crates of the server. It uses only the interfaces that every client has.
//!
//! # Where to start
//!
//! [`Cluster::start`], then `tests/blackbox`, which has one file per topic. `integration/setup`
//! installs etcd's own programs.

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
pub use tools::{Release, Server, Tools};
pub use workload::Workload;
