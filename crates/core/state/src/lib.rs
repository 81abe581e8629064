//! etcd's replicated state machine. It applies committed log entries in batches, and writes each
//! batch to the storage engine atomically.
//!
//! ```text
//!   entries ──► ReplicatedState::apply ──► engine ──► Published ──► read::range, read::txn, …
//!                             │                                     (any thread)
//!                             ├──► completions     the result of each command
//!                             ├──► events          for watchers
//!                             └──► conf_changes    which membership changes take effect
//! ```
//!
//! The input is the entries of the Raft log, in order. Every member applies the same entries and
//! reaches the same state. Keys live in the `mvcc` crate, lease deadlines in `lease`, users in
//! `auth`, and the v2 API's data in `v2store`. This crate defines what a command does to them, and
//! itself stores members, alarms, versions and [`Limits`]. It also decides when the leader compacts
//! history.
//!
//! A command's result is an [`Outcome`] or a [`Refusal`]. The cluster's [`Level`] determines which
//! commands it accepts. A [`Fault`] stops the member.
//!
//! # Invariants
//!
//! - The applied position is written in the same batch as the effects of the entries. It advances
//!   for every entry, including empty entries, refused commands and membership changes. So a crash
//!   neither skips an entry nor applies it twice. A large entry is written in several batches, each
//!   of which records the work that remains (`apply/chunks.rs`).
//! - Applying an entry takes bounded memory. The records for a response are read only if a caller
//!   is waiting for it, and only up to [`RESPONSE_BYTES_MAX`].
//! - The effect of an entry depends only on the entries before it: not on clocks, sizes or the
//!   member that applies it.
//! - A refused command changes nothing, with one exception: see [`Refusal::NoSpace`].
//! - At the first command [`Level`], an entry proposed by etcd has the same effect as in etcd, so
//!   that etcd and etcdd can form a mixed cluster: see [`mixed`].
//!
//! # Out of scope
//!
//! This crate knows nothing about peers, or about how the entries were ordered.
//!
//! # Where to start
//!
//! Read [`ReplicatedState`], then [`read`]. `codec` decodes commands, and `apply` executes them.
//! `records` holds everything that is stored other than keys, and `queries` reads keys.

#![no_std]

extern crate alloc;

pub mod admission;
pub mod check;
pub mod database;
pub mod describe;
pub mod mixed;
pub mod permit;
pub mod read;
pub mod v2;

mod apply;
mod codec;
mod config;
mod divergence;
mod export;
mod halt;
mod level;
mod machine;
mod outcome;
mod published;
mod queries;
mod records;
mod refusal;
mod retention;
mod tables;

#[cfg(test)]
mod tests;

pub use apply::entries::predict_members;
pub use apply::stats::{ApplyStats, CommandKind};
pub use apply::txn::{is_read_only, is_serializable};
pub use backend::Fault;
pub use codec::entry::{decode, encode, required_level};
pub use codec::operation::{CommandOp, Encoded, MembersDigest, OwnCommand, V2Write};
pub use codec::routine::RoutineWrite;
pub use codec::users::{UserChange, UserQuery};
pub use config::Config;
pub use export::{StateExport, TABLES};
pub use halt::Halt;
pub use level::{CommonVersion, Level, Version};
pub use machine::{AppliedBatch, CompactionProgress, ReplicatedState, TimeToLive};
pub use outcome::{Completion, Outcome};
pub use published::Published;
pub use queries::remainder::{JoinParallel, RangeFragment, RangeRemainder};
pub use queries::response::RESPONSE_BYTES_MAX;
pub use queries::stream::{ChunkedRange, StreamRefusal};
pub use records::alarm::Alarms;
pub use records::downgrade::downgrade_to;
pub use records::limits::Limits;
pub use records::members::{Member, MemberChange, Members, bootstrap};
pub use records::quota::{StorageQuota, cost};
pub use records::timeline::with_timeline;
pub use records::users::{AuthCommandReport, TokenChange};
pub use refusal::Refusal;
pub use retention::Retention;
pub use tables::applied_position;

/// A command as it is stored in a log entry. [`CommandOp::of`] identifies what it does.
pub use proto::etcdserverpb::InternalRaftRequest as Command;

// Re-exported because they appear in the API of `ReplicatedState` and `Published`.
pub use auth::{self, Auth};
pub use lease::{Config as LeaseConfig, RemainingTtl, RenewalOutcome};
pub use mvcc::{Budget, KeyView};
