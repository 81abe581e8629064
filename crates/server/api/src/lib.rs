//! Serves etcd's API for a running member: gRPC calls and HTTP pages.
//!
//! ```text
//!   client port ──► gate ──► KV, Watch, Lease, Cluster, Auth, Maintenance, … ──► host::Handle
//!              ├──► JSON gateway: /v3/… ──► gate ──► …                            │
//!              └──► pages: /version, /health, /livez, /readyz, /metrics ──────►    │
//!   peer port  ───► pages: /members, /version ───────────────────────────────►     │
//!   answers, headers, errors in etcd's words ◄─────────────────────────────────────┘
//! ```
//!
//! HTTP requests go in, from the servers of the member's ports. The answers are those that etcd
//! gives, so that its clients notice no difference. This is the only crate that speaks gRPC with
//! clients, and the only one that turns errors into gRPC statuses with etcd's texts.
//!
//! # Invariants
//!
//! - Every error has the code and the text that etcd gives it, even if the gRPC library has created
//!   the error.
//! - A request is checked before the member receives it, in etcd's order.
//! - Reads that may wait for the disk run on threads for blocking calls. Only reads of a few
//!   records run on the connection's thread.
//! - What the requests and answers of one connection take is limited, see `budget.rs`. A client
//!   that does not read only delays itself.
//!
//! # What it does not know
//!
//! Raft, disks, sockets, and which parts the member uses.
//!
//! # Where to start
//!
//! [`Api`], then `calls.rs` and `kv.rs`. The error texts are in `error.rs`.

mod access;
mod activity;
mod attributes;
mod calls;
mod clients;
mod cluster;
mod codec;
mod debug;
mod downgrade;
mod ends;
mod error;
mod gate;
mod gateway;
mod health;
mod http;
mod identify;
mod inspect;
mod kv;
mod lease;
mod locks;
mod long_range;
mod maintenance;
mod messages;
mod metrics_page;
mod monitor;
mod peer_pages;
mod redirect;
mod repair;
pub mod secrets;
mod service;
mod slow;
mod snapshot;
mod unary;
mod users;
mod watch;
mod words;

pub use access::{Access, Allowed, Gateway};
pub use calls::{Permission, needed};
pub use clients::{Clients, ServedRequests};
pub use debug::{CallLog, profile_pages};
pub use identify::Logins;
pub use metrics_page::{Feature, ProgramInfo};
pub use monitor::MetricsLevel;
pub use proto::ETCD_VERSION as VERSION;
pub use service::{Api, Options};
pub use services::{Attribute, Caller, Connection, ConnectionBudget, Data, Step, Trace, Tracer};
pub use tonic::Code;
pub use unary::Body;
pub use urls::{self, ids};
