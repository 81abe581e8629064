//! Runs a member with threads, clocks, disks and sockets.
//!
//! ```text
//!   requests, watches (Tokio) ───┐            ┌─► order  owns Node ────┐
//!   frames, snapshots (peers) ───┼─► queues ──┼─► keep   owns RaftLog ─┼─► answers, views,
//!   time ────────────────────────┘            └─► apply  owns Machine ─┘   streams, transport
//! ```
//!
//! Requests of clients and messages of peers go in. Answers come out, and views of the keyspace
//! that any thread may read. `pipeline` decides what happens in which order, and `sim` runs the
//! same code. This crate gives it threads and carries out its effects. A further thread owns the
//! machine for checks, repairs and versions, and `upkeep_tasks` carries out its tasks. The clock,
//! the queues and the files of snapshots are those of `hosting`.
//!
//! A member [with a journal](start_journaled) has four more jobs. `threads::journal_calls` makes
//! the calls of consensus, `disks::checkpoints` stores and fetches checkpoints,
//! `requests::registration` keeps the list of members, and `requests::full_journal` asks the leader
//! whether the database is full.
//!
//! # Modules
//!
//! Each job is a struct that holds the jobs that it uses. A module imports only modules in the rows
//! below its own. Work for a higher row goes through a channel.
//!
//! | modules | job |
//! |---|---|
//! | `start`, `handle`, `running` | create the jobs, offer them to the API, and stop them |
//! | `inbox`, `metrics_collector` | take what the transport delivers; collect the metrics |
//! | `upkeep_tasks`, `rescue` | the tasks of the crate `upkeep`, with and without an engine |
//! | `requests` | proposals, reads, leases, watches, changes of members and of the leader |
//! | `threads` | the threads, and the pipeline's effects |
//! | `config`, `log_lines`, `tokens` | settings, etcd's log lines, and the tokens of users |
//! | `disks` | syncs, long reads, hashes, snapshots, checkpoints and free space |
//! | `shutdown` | stops the member at once |
//! | `peers` | the transport, its connections, and questions to other members |
//! | `queues` | the work that waits for the threads, and the callers that wait for answers |
//! | `latest`, `monitoring` | the newest leader, state and journal fault; all metrics |
//! | `error`, `compat` | why a request has failed, and why a member has stopped; released forms |
//!
//! # Invariants
//!
//! - Each request is answered exactly once: with its outcome, with a refusal, or with an error that
//!   says that the outcome is unknown.
//! - A read after [`Handle::linearize`] sees every write that was completed before that call.
//! - Watchers are sent a revision before it can be read.
//! - A write is acknowledged only after it is durable. A disk that fails stops the member. A full
//!   disk does not: the member refuses requests that take space before it writes anything for them.
//! - While the cluster is open for etcd, the member proposes only what etcd applies alike, and
//!   exchanges snapshots with etcd as database files.
//! - The engine holds a snapshot durably before the log drops the entries that the snapshot
//!   replaces.
//!
//! # What it does not know
//!
//! gRPC, etcd's error texts, and which parts exist.
//!
//! # Where to start
//!
//! [`Handle`] is the interface of a running member. A put goes from there through `requests` and
//! `queues` to `threads`. [`start()`] shows how the jobs are connected.

mod compat;
mod config;
mod data_extent;
mod disks;
mod error;
mod handle;
mod inbox;
mod latest;
mod lease_memory;
mod log_lines;
mod metrics_collector;
mod monitoring;
mod offline_repair;
mod peers;
mod policy;
mod queues;
mod removal_claims;
mod requests;
mod running;
mod shutdown;
mod start;
#[cfg(feature = "testing")]
pub mod testing;
mod threads;
mod tokens;
mod upkeep_tasks;

pub use compat::{Ending, Unrepaired};
pub use config::{CHECKPOINT_BYTES_MIN, Config, JournalingConfig, MemberResources};
pub use data_extent::data_extent;
pub use disks::space::{DataDisk, DiskSpace, MeasureSpace, SpaceMonitor};
pub use disks::{
    AwaitedCompaction, Defragmented, KeyspaceHash, OpenEngine, OpenJournal, Pace, SYNC_GAP_MAX,
    Scratch, SnapshotChunk, join_parallel, send_snapshot_file,
};
pub use error::{Error, StopReason, TimeoutCause, WriteError};
pub use handle::Handle;
pub use inbox::Inbox;
pub use latest::LeaderStatus;
pub use monitoring::{DurationsByKind, Metrics};
pub use offline_repair::OfflineRepairDriver;
pub use pipeline::{Inline, find_history_conflict, reset_log_to_copy};
pub use removal_claims::RemovalClaims;
pub use requests::{LeaseKeys, WatchStream};
pub use start::{MakeConsensus, MemberComponents, bootstrap, start, start_journaled, start_with};
pub use upkeep::{Checks, RepairError};
pub use upkeep::{Incident, Introduction, SteeringConfig, UpgradeAction};

// The names under which these items were released.
#[cfg_attr(not(semver_check), doc(hidden))]
pub use self::{
    DiskSpace as Room, DurationsByKind as ByKind, KeyspaceHash as Hashed, LeaderStatus as Leading,
    LeaseKeys as Keys, MeasureSpace as Look, Metrics as Figures, TimeoutCause as Cause,
    bootstrap as found, join_parallel as together,
};
