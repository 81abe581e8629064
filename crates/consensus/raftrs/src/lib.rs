//! A `Consensus` implementation built on the `raft` crate (raft-rs), which TiKV uses. It exists for
//! comparison with `etcdd-raft`.
//!
//! ```text
//!   step ──► guard ──► translate ─► raft-rs ─► Ready ─┬─► messages, held until durable ─► Send
//!   propose ──► proposals ────────────┘ ▲             └─► entries, term and vote ───────► Append
//!   handle_timeout ──► timer ───────────┴── persisted, applied
//! ```
//!
//! Use it for tests and benchmarks, or if you trust raft-rs more than `etcdd-raft`. raft-rs handles
//! elections, replication, commitment and configuration changes. This crate adds the further
//! guarantees that the `Consensus` trait requires.
//!
//! Both implementations send the same messages, so a cluster may combine members that use this
//! crate and members that use `etcdd-raft` indefinitely. The tests also run such clusters.
//!
//! # Invariants
//!
//! The invariants of the `Consensus` trait hold, see also [`Raftrs`]. These rules ensure that a
//! crash cannot undo anything that a peer has been told:
//!
//! - Entries are acknowledged once all of them are durable, and a snapshot once it is installed.
//!   Every other message is sent once the newest term and vote are durable. On its own, raft-rs
//!   would delay all of a follower's messages and none of a leader's.
//! - An entry is delivered to the state machine once it is durable on this member. A configuration
//!   change is delivered only when its commit index is durable too, and peers learn of that commit
//!   only then.
//! - A member requests votes only while its whole state is durable.
//! - raft-rs is told that a write is durable only if its entries have not been replaced in the
//!   meantime.
//!
//! No message causes a panic, even if it is stale or invalid. raft-rs panics if a message breaks
//! its assumptions, so the `guard` module checks each message first. A call that violates the
//! trait's contract does panic.
//!
//! # Differences from plain raft-rs
//!
//! In each of these cases, raft-rs does not meet the trait's contract, and this crate corrects it.
//! `etcdd-raft` needs no such corrections. The list comes from reading raft-rs, from the
//! conformance tests, and from randomized tests of both implementations.
//!
//! - raft-rs lets a sole voter lead, send and write before its own vote is durable. After a crash,
//!   that voter can lead the same term again with different entries. This crate sends and appends
//!   nothing until the term and the vote are durable.
//! - raft-rs adopts a snapshot's configuration immediately, and applies earlier configuration
//!   changes on top of it. This crate applies them to the configuration from before the snapshot.
//! - raft-rs delivers and announces a configuration change as soon as it is committed, although a
//!   crash can make the member forget the commit. This crate first makes the commit index durable.
//! - raft-rs panics when a leader that has removed itself counts acknowledgements. In this crate,
//!   such a leader continues only if its whole log is committed, so that there is nothing to count.
//! - raft-rs elects a candidate that has stopped being a voter during the election, and panics. In
//!   this crate the candidate steps down.
//! - In raft-rs the leader lease lasts up to two election timeouts, but followers respect it for
//!   only one. This crate confirms reads with a quorum, even if leases are configured.
//! - raft-rs drops read requests at a leader that has not committed an entry in its term. In this
//!   crate they wait.
//! - raft-rs forgets pending read requests when the leader steps down. This crate reports them as
//!   lost.
//! - raft-rs counts a response to an older pre-vote request towards the newest one. This crate
//!   checks the term of the response.
//! - raft-rs ignores a vote request or a snapshot from an older term. This crate responds, so that
//!   the sender learns of the newer term.
//! - raft-rs sends another snapshot to a peer that is still installing one. This crate first
//!   checks, with an empty append, whether the peer has installed the first snapshot.
//! - raft-rs waits for the next heartbeat to announce that it leaves a joint configuration. This
//!   crate announces it immediately.
//!
//! # Limits
//!
//! | topic | limitation |
//! |---|---|
//! | leader leases | Reads always use heartbeats. A follower still respects its leader's lease. |
//! | bytes in flight to a peer | The limit is converted to a number of full messages. |
//! | repeated transfer to the same member | It starts again only after the first one has failed. |
//! | transfer to a member that may not campaign yet | It can time out, as in etcd. |
//! | loss of quorum | The leader notices it up to one heartbeat later than in `etcdd-raft`. |
//! | raft-rs's priorities and group commit | They are not used. |
//! | build | It runs `protoc`, from `PATH` or bundled with a dependency. |
//!
//! # Out of scope
//!
//! This crate does not depend on `etcdd-raft`, interpret entries, or use the disk, sockets or the
//! clock. raft-rs draws its own election timeouts from the system's random number generator, but
//! nothing depends on them.
//!
//! # Where to start
//!
//! Read [`Raftrs`] and its methods `collect_effects` and `take_ready`, then the `guard`, `store`
//! and `snapshots` modules.

mod configuration;
mod guard;
mod outbox;
mod proposals;
mod raftrs;
mod reads;
mod snapshots;
mod store;
mod timer;
mod translate;

pub use crate::raftrs::Raftrs;
