//! Implements etcd's client API and the HTTP endpoints on top of a running member.
//!
//! ```text
//!   front ends, embedded clients ──► RPC table: gate, permission ──► handlers ──► host
//!   client port ──► HTTP: /version, /health, /livez, /readyz, /metrics ─────────►  │
//!   peer port  ───► HTTP: /members, /version ───────────────────────────────────►  │
//!   responses, and errors with etcd's codes and messages ◄─────────────────────────┘
//! ```
//!
//! An *embedded client* calls the member from inside the same process. The `host` crate runs the
//! member, and its `Keyspace`, `Cluster` and `MemberHandle` are the interfaces to it.
//!
//! The responses match etcd's, so that etcd clients notice no difference. This is the only crate
//! that converts the member's errors to gRPC statuses with etcd's messages.
//!
//! # Permissions
//!
//! 1. `shared/identify.rs` identifies the user from the token or the client certificate. For a
//!    write, the user name is stored in the header of the command.
//! 2. The state machine (the `state` crate) checks the user's permissions when it applies the
//!    command. All members reach the same result, because users and roles are replicated.
//! 3. For a read, the permission check and the read itself use the same view of the applied state.
//!
//! # Client failover
//!
//! 1. The `host` crate probes the member with periodic linearizable reads, and queries the peers if
//!    a probe is slow. From the results, the `lifecycle` crate decides whether the member is
//!    healthy.
//! 2. While the member is unhealthy, `admission/diversion.rs` rejects calls before their handlers
//!    run, provided that the client will retry them on another member. Streams are closed only for
//!    clients that opt in.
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
//! This crate does not deal with Raft, disks or sockets, and does not depend on the member's choice
//! of storage engine, transport or front ends.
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
//! | `shared` | the context through which handlers identify the caller, read and propose |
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

pub use crate::http::metrics_endpoint::{BuildInfo, FeatureGate, TenantMetrics};
pub use audit::{AuditFilter, AuditLog, AuditQueue};
pub use calls::{RequiredPermission, required_permission};
pub use error::from_host_error;
pub use member::Api;
pub use shared::Options;
pub use shared::logins::Logins;
pub use urls::{self, ids};
