//! The rules for disaster recovery and backups, as pure functions.
//!
//! Cluster and member IDs survive `--force-new-cluster`, and a restore or a bootstrap can produce
//! the same IDs again. So only a [`Timeline`] shows whether two members or backups have the same
//! history.
//!
//! Backups are saved to a *target*, a directory or a bucket. A *chain* is a full backup and the
//! incremental backups that follow it.
//!
//! | module | decides | used by |
//! |---|---|---|
//! | [`TimelineGate`] | which peer messages are accepted | `node`, `host` |
//! | [`ledger`] | which backups a cluster has written itself | `state`, `backup` |
//! | [`retention`] | what has expired, and which backup matches a time | `backup`, `autopilot` |
//! | [`safe_revision`] | which revision follows a recovery | `host`, `backup`, `datadir` |
//! | [`scrub`] | which backup is verified next | `autopilot` |
//! | [`times`] | which revision matches a time | `member`, `backup`, `etcdctl` |
//! | [`tree`] | which backups are a cluster's ancestors, and which it may delete | `backup` |
//!
//! # A restored or forced cluster
//!
//! 1. The command that sets the cluster version carries the new timeline, and `state` stores it.
//! 2. `node` and `host` tag each Raft message and peer RPC with the timeline, and drop messages
//!    from other timelines (`gate.rs`).
//! 3. `lifecycle` requests connections to the peers that have gone silent. It then reports a
//!    conflict, or fences the member, so that it stops and cannot restart.
//!
//! # Invariants
//!
//! - An unknown timeline never blocks a peer.
//! - A backup extends a chain only if the cluster's data is known to continue that chain.
//!
//! # Out of scope
//!
//! This crate uses no clocks, randomness, sockets or files. `sim` exercises its rules in
//! `disasters.rs` and `backups.rs`.
//!
//! # Where to start
//!
//! [`Timeline::compare`].

#![no_std]

extern crate alloc;

mod gate;
pub mod ledger;
mod problem;
pub mod retention;
pub mod safe_revision;
pub mod scrub;
mod timeline;
pub mod times;
pub mod tree;

pub use gate::TimelineGate;
pub use problem::BackupProblemKind;
pub use timeline::{Fork, ForkCause, MalformedTimeline, Timeline, TimelineId, TimelineRelation};
