//! Runs a member: supplies the threads, clock, disks and sockets that the I/O-free core needs.
//!
//! ```text
//!   requests, watches (Tokio) ─┐           ┌─► "order":     Node ─────────┐
//!   frames, snapshots (peers) ─┼─► queues ─┼─► "write-log": RaftLog ──────┼─► responses, views,
//!   time ──────────────────────┘           └─► "apply":     StateMachine ─┘   streams, transport
//! ```
//!
//! The inputs are client requests and peer messages. The outputs are responses, and the *published
//! state*: an immutable view of the applied keyspace that any thread may read. The `pipeline` crate
//! decides what happens in which order, and the simulator runs the same code. This crate provides
//! the pipeline's three threads and executes its effects: "order" runs consensus, "write-log"
//! writes the Raft log, and "apply" applies committed entries.
//!
//! Three more threads run the `upkeep` state machine, sync the engine and check the disk space;
//! `threads.rs` lists them all. The clock, the work queues and the snapshot files come from the
//! `hosting` crate.
//!
//! The code that serves clients has three interfaces to a member. A member has one keyspace, and
//! one published state, of which each interface is meant for its own part:
//!
//! | type | covers |
//! |---|---|
//! | [`Keyspace`] | keys, revisions, leases, watches, users, alarms and the quota |
//! | [`Cluster`] | leadership, membership, versions, the registry and cluster events |
//! | [`MemberHandle`] | this member's log, disks, threads, memory and health |
//!
//! A member can use a [journal](start_journaled) instead of Raft. Such a member has four more
//! subsystems:
//!
//! - `threads::journal_calls` makes the database calls that consensus requests.
//! - `disks::checkpoints` stores and fetches checkpoints, which are snapshots in that database.
//! - `requests::registration` maintains the member list.
//! - `requests::full_journal` polls the leader to detect a full database.
//!
//! # Modules
//!
//! Each subsystem is a struct with references to the subsystems that it uses. The table lists the
//! modules in layers: a module may import only modules from lower rows. To trigger work in a higher
//! row, it sends a message on a channel.
//!
//! | modules | responsibility |
//! |---|---|
//! | `start`, `handle`, `running` | create the subsystems, expose them to the API, and stop them |
//! | `inbox`, `metrics_collector` | receive messages from the transport; collect the metrics |
//! | `upkeep_tasks`, `offline_repair` | execute `upkeep`'s tasks; repair an unusable engine |
//! | `requests` | proposals, reads, leases, watches, membership changes, leadership transfers |
//! | `threads` | the threads, and the pipeline's effects |
//! | `config`, `log_lines`, `tokens` | settings, etcd-compatible log lines, and auth tokens |
//! | `disks` | syncs, long reads, hashes, snapshots, checkpoints and free space |
//! | `shutdown` | stops the member immediately |
//! | `peers` | the transport, its connections, and outgoing peer RPCs |
//! | `queues` | the threads' work queues, and the callers that wait for responses |
//! | `latest`, `monitoring` | the current leader, state and journal fault; all metrics |
//! | `error` | request errors and stop reasons |
//!
//! `policy`, `data_extent`, `lease_memory` and `removal_claims` import no other module.
//!
//! # Invariants
//!
//! - Each request completes exactly once: with its result, with a rejection, or with an error that
//!   says that the outcome is unknown.
//! - A read after [`Keyspace::linearize`] sees every write that completed before that call.
//! - A revision is sent to watchers before it can be read.
//! - A write is acknowledged only after it is durable. A disk failure stops the member. A full disk
//!   does not: the member rejects requests that need space before it writes anything for them.
//! - In a mixed cluster, the member proposes only commands that etcd applies identically, and
//!   exchanges snapshots with etcd as database files.
//! - A snapshot is durable in the storage engine before the log drops the entries that the snapshot
//!   replaces.
//!
//! # Out of scope
//!
//! This crate does not depend on gRPC, on etcd's error texts, or on any particular implementation
//! of a pluggable component such as the storage engine.
//!
//! # Where to start
//!
//! A put goes from [`Keyspace::write`] to `LocalRequests::write` in `requests.rs`, and on to
//! `pipeline`: at low load on the caller's thread, and otherwise through `queues`.
//! `threads/effects.rs` executes the resulting effects, and completes the put. Frames from peers
//! enter at `inbox.rs`. [`start()`] shows how the subsystems are connected.

mod config;
mod data_extent;
mod disks;
mod error;
#[cfg(feature = "fuzzing")]
pub mod fuzzing;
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

pub use config::{CHECKPOINT_BYTES_MIN, Config, JournalingConfig, RevisionRaise};
pub use data_extent::data_extent;
pub use disks::space::{DataDisk, DiskSpace, MeasureSpace, SpaceMonitor};
pub use disks::{
    AwaitedCompaction, Defragmented, KeyspaceHash, OpenEngine, OpenJournal, Pace, SYNC_GAP_MAX,
    Scratch, SnapshotChunk, join_parallel, send_snapshot_file,
};
pub use error::{Error, StopReason, TimeoutCause, WriteError};
pub use handle::{Cluster, Keyspace, MemberHandle};
pub use inbox::Inbox;
pub use latest::LeaderStatus;
pub use monitoring::{DurationsByKind, Metrics};
pub use offline_repair::OfflineRepairDriver;
pub use pipeline::{Inline, find_history_conflict, reset_log_to_copy};
pub use removal_claims::RemovalClaims;
pub use requests::{LeaseKeys, WatchStream};
pub use start::{MakeConsensus, MemberComponents, bootstrap, start, start_journaled};
pub use upkeep::{Checks, RepairError};
pub use upkeep::{Incident, Introduction, SteeringConfig, UpgradeAction};
