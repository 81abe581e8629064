//! The replicated state machine: it applies commands, and writes one atomic batch for each group of
//! them.
//!
//! ```text
//!   committed entries ──► Machine::apply ──► engine ──► Published ──► read::range, read::txn, …
//!                             │                                       (any thread)
//!                             ├──► completions     the result of each command
//!                             ├──► events          for watchers
//!                             └──► changes         which membership changes take effect
//! ```
//!
//! The input is the log's entries in order. Every member applies the same entries and gets the same
//! state. Keys are in `mvcc`, deadlines in `lease`, users in `auth`, and the data of the v2 API in
//! `v2store`. This crate defines what a command does to them, and stores members, alarms,
//! versions and [`Limits`] itself. It also decides when the leader compacts history.
//!
//! # Invariants
//!
//! - The applied position is written in the batch that contains the effects of the entries, and for
//!   every entry: also for an empty one, a refused one and a membership change. So a crash neither
//!   skips an entry nor applies it twice. The effects of a large entry take several batches, each
//!   of which stores what remains to be done (`apply/pieces.rs`).
//! - Applying an entry takes bounded memory. Records for an answer are read only if a caller waits
//!   for it, and only up to [`RESPONSE_BYTES_MAX`].
//! - The effect of an entry depends only on the entries before it: not on clocks, sizes or the
//!   member that applies it.
//! - A command that is refused changes nothing, with one exception: see [`Refusal::NoSpace`].
//! - At the first [`Level`], an entry of etcd has the effect that it has in etcd: see [`open`].
//!
//! # What it does not know
//!
//! Peers, and how entries were ordered.
//!
//! # Where to start
//!
//! [`Machine`], then [`read`]. `codec` says what a command means, and `apply` executes it.
//! `records` has what is stored besides keys, and `queries` reads keys.

#![no_std]

extern crate alloc;

pub mod admission;
pub mod check;
pub mod database;
pub mod describe;
pub mod open;
pub mod permit;
pub mod read;
pub mod v2;

mod apply;
mod codec;
mod compat;
mod config;
mod divergence;
mod export;
mod halt;
mod level;
mod machine;
mod published;
mod queries;
mod records;
mod refusal;
mod retention;
mod tables;
mod verdict;

#[cfg(test)]
mod tests;

pub use apply::entries::predict_members;
pub use apply::stats::{ApplyStats, CommandKind};
pub use apply::txn::{is_read_only, is_serializable};
pub use backend::Fault;
pub use codec::entry::{decode, encode, required_level};
pub use codec::operation::{
    CommandOp, MembersDigest, V2Write, change_limits, record_backup, set_registry,
};
pub use codec::routine::RoutineWrite;
pub use codec::users::{UserChange, UserQuery};
pub use compat::Outcome;
pub use config::Config;
pub use export::{StateExport, TABLES};
pub use halt::Halt;
pub use level::{CommonVersion, Level, Version};
pub use machine::{AppliedGroup, CompactionProgress, Machine, TimeToLive};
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
#[doc(hidden)]
pub use tables::applied_position;
pub use verdict::{Completion, Verdict};

/// A command, as a log entry holds it. [`CommandOp::of`] says what it means.
pub use proto::etcdserverpb::InternalRaftRequest as Command;

// Re-exported because the machine's methods and the published state use them.
pub use auth::{self, Auth};
pub use lease::{Config as LeaseConfig, RemainingTtl, RenewalOutcome};
pub use mvcc::{Budget, Snapshot};

// Released names, which programs may still use.
#[cfg_attr(not(semver_check), doc(hidden))]
pub use self::{
    AuthCommandReport as Managed, CommandKind as Kind, CommonVersion as Common,
    JoinParallel as Together,
};
