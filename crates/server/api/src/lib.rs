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
//! # Permissions
//!
//! 1. `shared/identify.rs` finds the user by its token or certificate, and puts it into the
//!    command's header.
//! 2. `state` checks a command when it applies it. All members agree, because users and roles are
//!    replicated.
//! 3. A read is checked on the published state that it reads.
//!
//! # Client failover
//!
//! 1. `host` probes the member with reads of its own, and asks its peers if one is late.
//!    `lifecycle` decides whether the member is fit.
//! 2. If not, `admission/diversion.rs` rejects calls before their handlers run, provided that the
//!    client retries them. It ends streams only for clients that opt in.
//!
//! # Invariants
//!
//! - Every call passes the checks of its row in `calls.rs`, whichever front end it comes from.
//!   `service/v2/rights.rs` has the checks of the v2 API.
//! - A request is checked before the member receives it, in etcd's order.
//! - Reads that may wait for the disk run on threads for blocking calls. Only reads of a few
//!   records run on the connection's thread.
//! - Answers and changes take room in the budget of the caller's connection. A client that does not
//!   read only delays itself.
//! - Reads, proposals and logins of clients wait for their turn, and reads take their memory from
//!   the member's budget before they collect records (`shared/fair_scheduling.rs`).
//!
//! # What it does not know
//!
//! Raft, disks, sockets, and which parts and front ends the member uses.
//!
//! # Where to start
//!
//! [`Api`], then the RPC table in `calls.rs`, then `service/kv.rs`.
//!
//! | module | content |
//! |---|---|
//! | `service` | the handlers of each service |
//! | `admission` | admission control: rate limits, fair queues and client failover |
//! | `http` | the health, metrics and peer endpoints |
//! | `shared` | what all handlers use to identify the caller, to read and to propose |
//! | `telemetry` | metrics, spans and logs of calls |
//! | `error` | etcd's status codes and error texts |

mod admission;
mod audit;
mod calls;
mod error;
mod http;
mod member;
mod policy;
mod service;
mod shared;
mod telemetry;

pub use crate::http::metrics_endpoint::{BuildInfo, FeatureGate};
pub use audit::{AuditFilter, AuditLog, AuditQueue};
pub use calls::{RequiredPermission, needed};
pub use error::of_host as status_of;
pub use member::Api;
pub use proto::ETCD_VERSION as VERSION;
pub use shared::Options;
pub use shared::logins::Logins;
pub use urls::{self, ids};
