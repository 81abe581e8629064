//! Raft as a state machine without I/O: messages and time are its input, and effects are its
//! output.
//!
//! ```text
//!   step ──► raft (by term and kind) ──┬──► election: votes, the leader
//!                                      ├──► following: entries, heartbeats   snapshot   transfer
//!                                      └──► leading: proposals, commit   replication   reads
//!   poll ──► gather ──► Changed · Send · Append · Apply · ReadLog · …
//! ```
//!
//! This crate is the default part of the contract [`consensus`], with the semantics and messages of
//! etcd's raft. Each § in this crate refers to Ongaro's dissertation.
//!
//! A call changes the state in memory. The first [`poll`](consensus::Consensus::poll) after some
//! calls gathers the effects of all of them, so that they share one write and one message for each
//! peer.
//!
//! The log is written while messages are sent (§10.2.1). Some promises depend on a write: a vote,
//! an acknowledgement, the candidate's vote for itself, and the leader's own entries in a quorum.
//! The machine holds each of these back until the write's ticket is reported as durable.
//!
//! Two details differ from etcd. In etcd, a change between one and two voters followed by a crash
//! at the wrong moment can leave a cluster that never elects a leader. To prevent that, a leader
//! announces the commit of a configuration change only after the commit index is durable on the
//! leader, and vote requests and rejections contain the sender's last committed entry.
//!
//! # Intended use
//!
//! Clusters of up to seven members. The machine stores nothing itself: its state is as durable as
//! the log to which its effects are written.
//!
//! # Invariants
//!
//! The invariants of the contract hold, see also [`Raft`]. In addition:
//!
//! - Election safety, leader append-only, log matching and leader completeness hold (figure 3.2).
//! - No message causes a panic, even if it is old or invalid. A call that breaks the contract does.
//!
//! # Known limits
//!
//! - The machine detects the failure of a peer only by its silence, so the election timeout must be
//!   longer than the longest pause of a member. An owner that knows more can call
//!   [`forget_leader`](consensus::Consensus::forget_leader).
//! - Reads by lease avoid the round of heartbeats, but they are correct only if all members' clocks
//!   run at about the same speed. They are off by default.
//!
//! # What it does not know
//!
//! The meaning of entries, the disk, sockets, the clock (time is an argument) and the source of
//! randomness (the configuration contains a seed).
//!
//! # Where to start
//!
//! [`Raft`] with its methods `step` and `gather`; then the modules `election`, `following`,
//! `leading` and `replication`.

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
