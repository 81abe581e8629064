//! Consensus by the crate `raft` (raft-rs), which TiKV uses. It exists to be compared with
//! `etcdd-raft`.
//!
//! ```text
//!   step ──► guard ──► translate ─► library ─► Ready ─┬─► messages, held until durable ─► Send
//!   propose ──► proposals ────────────┘ ▲             └─► entries, term and vote ───────► Append
//!   handle_timeout ──► timer ───────────┴── persisted, applied
//! ```
//!
//! Use it for tests and benchmarks, or if you trust raft-rs more than `etcdd-raft`. The library
//! elects leaders, commits entries, replicates them and changes the configuration. This crate adds
//! what the contract requires beyond that.
//!
//! Both parts send the same messages, so a cluster may have members with this part and members with
//! `etcdd-raft` for any length of time. The tests also run such mixed clusters.
//!
//! # Invariants
//!
//! The invariants of the contract hold, see also [`Raftrs`]. These rules make promises durable:
//!
//! - An acknowledgement of entries is sent when all of them are durable, and one of a snapshot when
//!   it is installed. Every other message is sent when the newest term and vote are durable. The
//!   library alone would delay all messages of a follower and none of a leader.
//! - An entry is handed out when it is durable on this member. A configuration change is handed out
//!   only when its commit index is durable too, and peers learn of that commit only then.
//! - A member asks for votes only while its whole state is durable.
//! - The library learns that a write is durable only if its entries were not replaced meanwhile.
//!
//! No message causes a panic, even if it is old or invalid. The library panics if a message breaks
//! its assumptions, so `guard` checks each message first. A call that breaks the contract panics.
//!
//! # Where the library differs
//!
//! These differences were found by reading the library, by the contract's suite, and by seeded
//! tests of both parts. In each case `etcdd-raft` fulfils the contract, and this crate corrects the
//! library.
//!
//! - The library lets the only voter lead, send and write before its own vote is durable. After a
//!   crash it leads the same term again with other entries. This crate sends and writes nothing in
//!   a term that a crash could undo.
//! - The library adopts a snapshot's configuration at once, and applies earlier changes to it. This
//!   crate applies them to the former configuration.
//! - The library hands out and announces a configuration change when it is committed, although a
//!   crash can make the member forget that. This crate first makes the commit index durable.
//! - The library panics when a leader that has removed itself counts acknowledgements. In this
//!   crate such a leader continues only if its whole log is committed, so that there is nothing to
//!   count.
//! - The library elects a candidate that has lost its vote meanwhile, and panics. In this crate the
//!   candidate steps down.
//! - The library's leader lease lasts up to two election timeouts, but followers respect it for
//!   only one. This crate confirms reads by a quorum, even if leases are configured.
//! - The library drops read requests at a leader that has not committed an entry in its term, and
//!   forgets waiting ones when the leader steps down. In this crate they wait, or are reported as
//!   lost.
//! - The library counts an answer to an older pre-vote request for the newest one. This crate
//!   checks the term of the answer.
//! - The library does not answer a candidate or the sender of a snapshot if its term is older. This
//!   crate answers, so that the sender learns of the newer term.
//! - The library sends another snapshot to a peer that is still installing one. This crate first
//!   asks the peer whether its log continues after the first one.
//! - The library announces that it leaves a joint configuration with the next heartbeat. This crate
//!   announces it at once.
//!
//! # Limits
//!
//! | topic | limitation |
//! |---|---|
//! | leases | Every read needs a round of heartbeats. This member respects other leaders' leases. |
//! | bytes in flight to a peer | The limit is converted to a number of full messages. |
//! | repeated transfer to the same member | It starts again only after the first one has failed. |
//! | transfer to a member that may not campaign yet | It can time out, as in etcd. |
//! | a missing quorum | The leader notices it up to one heartbeat later. |
//! | priorities, group commit | They are not used. |
//! | build | It runs `protoc`, either the one in the path or one that a dependency contains. |
//!
//! # What it does not know
//!
//! The crate `etcdd-raft`, the meaning of entries, the disk, sockets and the clock. The library
//! draws its own election timeouts from the system's random numbers, but nothing depends on them.
//!
//! # Where to start
//!
//! [`Raftrs`] with its methods `gather` and `take_ready`; then the modules `guard`, `store` and
//! `snapshots`.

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
