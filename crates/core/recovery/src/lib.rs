//! The decisions of disaster recovery.
//!
//! Cluster and member IDs survive `--force-new-cluster`, and a restore or a bootstrap can repeat
//! them. So only a [`Timeline`] answers whether two members or backups have the same history.
//!
//! | module | decides | used by |
//! |---|---|---|
//! | [`TimelineGate`] | which peer messages are accepted | `node`, `host` |
//! | [`ledger`] | which backups are a cluster's own | `state`, `backup` |
//! | [`succession`] | whether a cluster may add a backup to a target | `backup` |
//! | [`retention`] | what has expired, and which backup a time selects | `backup`, `autopilot` |
//! | [`scrub`] | which backup is read back next | `autopilot` |
//! | [`times`] | which revision a time selects | `member`, `backup`, `etcdctl` |
//!
//! # A restored or forced cluster
//!
//! 1. The command that sets the cluster's version carries the new timeline, and `state` stores it.
//! 2. `node` and `host` tag each Raft message and peer RPC with it, and drop those of another
//!    timeline (`gate.rs`).
//! 3. `lifecycle` has the silent peers dialed. It reports a conflict, or fences the member.
//!
//! # Invariants
//!
//! - An unknown timeline never blocks a peer.
//! - A backup extends a chain only if the cluster is known to continue that chain.
//!
//! # What it does not know
//!
//! Clocks, randomness, sockets and files. `sim` runs these decisions in `disasters.rs`.
//!
//! # Where to start
//!
//! [`Timeline::compare`].

#![no_std]

extern crate alloc;

mod gate;
pub mod ledger;
pub mod retention;
pub mod scrub;
pub mod succession;
mod timeline;
pub mod times;

pub use gate::TimelineGate;
pub use timeline::{Fork, ForkCause, MalformedTimeline, Timeline, TimelineId, TimelineRelation};
