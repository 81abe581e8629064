//! A running member as an implementation of etcd's client API, and the member's own HTTP pages.
//!
//! ```text
//!   front ends, embedded clients ──► the table: gate, permission ──► handlers ──► host::Handle
//!   client port ──► pages: /version, /health, /livez, /readyz, /metrics ──────────►  │
//!   peer port  ───► pages: /members, /version ────────────────────────────────────►  │
//!   answers, and errors in etcd's words ◄────────────────────────────────────────────┘
//! ```
//!
//! The answers are those that etcd gives, so that its clients notice no difference. This is the
//! only crate that turns the member's errors into statuses with etcd's texts.
//!
//! # Invariants
//!
//! - Every call passes the checks of its row in `calls.rs`, whichever front end it comes from.
//!   `v2/rights.rs` has the checks of the v2 API.
//! - A request is checked before the member receives it, in etcd's order.
//! - Reads that may wait for the disk run on threads for blocking calls. Only reads of a few
//!   records run on the connection's thread.
//! - Answers and changes take room in the budget of the caller's connection. A client that does not
//!   read only delays itself.
//! - Reads, proposals and logins of clients wait for their turn, and reads take their memory from
//!   the member's budget before they collect records (`fair_scheduling.rs`).
//!
//! # What it does not know
//!
//! Raft, disks, sockets, and which parts and front ends the member uses.
//!
//! # Where to start
//!
//! [`Api`], then `calls.rs` and `kv.rs`. Each service has its own type, and `shared.rs` has what
//! all of them use. The error texts are in `error.rs`.

mod activity;
mod attributes;
mod calls;
mod cluster;
mod compat;
mod diversion;
mod downgrade;
mod error;
mod fair_scheduling;
mod gate;
mod health;
mod http;
mod identify;
mod inspect;
mod kv;
mod lease;
mod limits;
mod logins;
mod long_range;
mod maintenance;
mod member;
mod metrics_page;
mod migrate;
mod monitor;
mod passwords;
mod peer_pages;
mod policy;
mod queues;
mod raft_status;
mod repair;
mod secrets;
mod shared;
mod slow;
mod snapshot;
mod stream_termination;
mod tenants;
mod upgrade;
mod users;
mod v2;
mod watch;
mod woken;
mod write_answers;

pub use calls::{Permission, needed};
pub use error::of_host as status_of;
pub use logins::Logins;
pub use member::Api;
pub use metrics_page::{Feature, ProgramInfo};
pub use proto::ETCD_VERSION as VERSION;
pub use shared::Options;
pub use urls::{self, ids};
