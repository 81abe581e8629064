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
//!   of which stores what remains to be done (`pieces.rs`).
//! - Applying an entry takes bounded memory. Records for an answer are read only if a caller waits
//!   for it, and only up to [`ANSWER_BYTES_MAX`].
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
//! [`Machine`], then [`read`].

#![no_std]

extern crate alloc;

pub mod check;
pub mod database;
pub mod describe;
pub mod open;
pub mod permit;
pub mod read;
pub mod v2;

mod alarm;
mod answer;
mod attached;
mod command;
mod compare;
mod doubt;
mod downgrade;
mod entries;
mod envelope;
mod etcd_v2;
mod export;
mod halt;
mod imported;
mod keys;
mod kinds;
mod leases;
mod level;
mod limits;
mod machine;
mod management;
mod members;
mod out_of_service;
mod outcome;
mod pieces;
mod published;
mod quota;
mod range;
mod rest;
mod retention;
mod stream;
mod tables;
mod tally;
mod txn;
mod undecoded;

#[cfg(test)]
mod tests;

pub use alarm::Alarms;
pub use answer::ANSWER_BYTES_MAX;
pub use backend::Fault;
pub use downgrade::downgrade_to;
pub use envelope::change_limits;
pub use export::{Export, TABLES};
pub use halt::Halt;
pub use leases::TimeToLive;
pub use level::{CommonVersion, Level, Version, decode, encode, needed_by};
pub use limits::Limits;
pub use machine::{Applied, Compacted, Config, Machine};
pub use management::{AuthCommandReport, TokenChange};
pub use members::{Member, MemberChange, Members, bootstrap, foresee};
pub use outcome::{Completion, Outcome, Refusal};
pub use published::Published;
pub use quota::{Quota, cost};
pub use rest::{JoinParallel, RangePiece, RangeRest};
pub use retention::Retention;
pub use stream::{RangeStream, StreamRefusal};
pub use tally::{CommandKind, Tally};
pub use txn::{is_read_only, is_serializable};

/// A command, as a log entry holds it.
pub use proto::etcdserverpb::InternalRaftRequest as Command;

// Re-exported because the machine's methods and the published state use them.
pub use auth::{self, Auth};
pub use lease::{Config as LeaseConfig, Remaining, Renewal};
pub use mvcc::{Budget, Snapshot};

// Released names, which programs may still use.
pub use self::{
    AuthCommandReport as Managed, CommandKind as Kind, CommonVersion as Common,
    JoinParallel as Together,
};
