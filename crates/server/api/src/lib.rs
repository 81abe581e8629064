//! Implements etcd's client API and the HTTP endpoints on top of a running member.
//!
//! ```text
//!   front ends, embedded clients ──► RPC table: gate, permission ──► handlers ──► host::Handle
//!   client port ──► HTTP: /version, /health, /livez, /readyz, /metrics ───────────►  │
//!   peer port  ───► HTTP: /members, /version ─────────────────────────────────────►  │
//!   responses, and errors with etcd's codes and messages ◄───────────────────────────┘
//! ```
//!
//! The responses match etcd's, so that its clients notice no difference. This is the only crate
//! that converts the member's errors to gRPC statuses with etcd's messages.
//!
//! # Permissions
//!
//! 1. `shared/identify.rs` identifies the user from the token or the client certificate, and puts
//!    the user name into the command's header.
//! 2. `state` checks a command's permissions when it applies the command. All members reach the
//!    same result, because users and roles are replicated.
//! 3. A read's permissions are checked against the same published state that it reads from.
//!
//! # Client failover
//!
//! 1. `host` probes the member with periodic linearizable reads, and queries the peers if a probe
//!    is late. From the results, `lifecycle` decides whether the member is healthy.
//! 2. If it is unhealthy, `admission/diversion.rs` rejects calls before their handlers run,
//!    provided that the client will retry them. Streams are closed only for clients that opt in.
//!
//! # Invariants
//!
//! - Every call passes the checks that `calls.rs` lists for its method, regardless of the front
//!   end. The checks for the v2 API are in `service/v2/permissions.rs`.
//! - A request is validated before the member receives it, in the same order as in etcd.
//! - Reads that may block on the disk run on the blocking thread pool. Only reads of a few records
//!   run on the connection's thread.
//! - Responses and watch events count against the memory budget of the caller's connection. A
//!   client that stops reading delays only itself.
//! - Client reads, proposals and logins wait in fair queues, and reads reserve memory from the
//!   member's budget before they collect records (`shared/fair_scheduling.rs`).
//!
//! # Out of scope
//!
//! This crate knows nothing about Raft, disks or sockets, or about which components and front ends
//! the member uses.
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
