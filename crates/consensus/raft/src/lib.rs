//! Raft as a state machine without I/O: messages and time are its input, and effects are its
//! output.
//!
//! ```text
//!   step ──► raft (by term and kind) ──┬──► election: votes, the leader
//!                                      ├──► following: entries, heartbeats   snapshot   transfer
//!                                      └──► leading: proposals, commit   replication   reads
//!   poll ──► collect_effects ──► Changed · Send · Append · Apply · ReadLog · …
//! ```
//!
//! This crate is the default implementation of the [`consensus`] contract, with the semantics and
//! messages of etcd's Raft. Each § in this crate refers to Ongaro's dissertation.
//!
//! A call only changes the state in memory. The next [`poll`](consensus::Consensus::poll) collects
//! the effects of all calls since the previous one, so that they share one log write and one
//! message per peer.
//!
//! Log writes run in parallel with sending messages (§10.2.1). Some actions are safe only after a
//! write: granting a vote, acknowledging entries, counting a candidate's own vote, and counting the
//! leader's own entries toward a quorum. Each of these is deferred until that write is reported as
//! durable.
//!
//! In etcd, a cluster that grows from one voter to two, or shrinks from two to one, may never elect
//! a leader again if a member crashes at the wrong moment. This crate differs from etcd in two
//! details to prevent that:
//!
//! - A leader announces that a configuration change is committed only after its own commit index is
//!   durable.
//! - Vote requests and rejections carry the sender's last committed position.
//!
//! # Intended use
//!
//! Clusters of up to seven members. This crate stores nothing itself: its state is as durable as
//! the log to which its effects are written.
//!
//! # Invariants
//!
//! The invariants of the [`consensus`] contract hold, as do those listed at [`Raft`]. In addition:
//!
//! - Election safety, leader append-only, log matching and leader completeness hold (figure 3.2).
//! - No message causes a panic, even if it is old or invalid. Only a call that violates the
//!   contract panics.
//!
//! # Known limits
//!
//! - A peer's failure is detected only by its silence, so the election timeout must be longer than
//!   the longest pause of a member. A caller with better information can call
//!   [`forget_leader`](consensus::Consensus::forget_leader).
//! - Lease-based reads avoid the heartbeat round, but are correct only if all members' clocks run
//!   at about the same speed. They are off by default.
//!
//! # Out of scope
//!
//! This crate does not interpret entries, and has no access to disks, sockets, a clock (time is an
//! argument) or a source of randomness (the configuration contains a seed).
//!
//! # Where to start
//!
//! [`Raft`] with its methods `step` and `collect_effects`; then the modules `election`,
//! `following`, `leading` and `replication`.

#![no_std]

extern crate alloc;

mod election;
mod following;
mod leading;
mod membership;
mod outbox;
mod progress;
mod quorum;
mod raft;
mod reads;
mod replication;
mod snapshot;
mod transfer;

pub use crate::raft::Raft;
