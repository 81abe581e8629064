//! etcd's protocol between members, for clusters in which some members run etcd.
//!
//! ```text
//!   send ──► a lane ──► the body of the peer's GET /raft/stream/…, or else POST /raft
//!   this member's GET /raft/stream/…, and the peer's POST /raft ──► Sink::frame
//!   call ──► /leases, /leases/internal, /members/promote/…, /members/hashkv, /version
//!   send_snapshot ──► POST /raft/snapshot ──► Sink::snapshot
//! ```
//!
//! [`EtcdTransport`] speaks the protocol over HTTP/1.1. A [`Prober`] finds out which program a peer runs.
//! [`MixedTransport`] uses both to choose the protocol for each peer.
//!
//! Unlike other transports, this one reads frames and questions, because it translates them. As in
//! etcd, all messages except appends share one stream, so a large proposal can delay a heartbeat.
//!
//! # The life of a mixed cluster
//!
//! 1. At startup, `lifecycle::peer_versions` finds out whether a peer runs etcd. If so, the member
//!    marks its empty engine as open for etcd, or `datadir` converts etcd's directory without
//!    changing an entry. If no peer responds, the conversion waits.
//! 2. `Mixed` probes each peer, and chooses its protocol (`mixed.rs`).
//! 3. `state` applies entries as etcd does, and rejects what etcd could not apply. `host` converts
//!    snapshots in both directions. `xtask/src/tidy/policies.rs` lists the modules that may depend
//!    on this mode.
//! 4. `upkeep` closes or reopens the cluster with one entry. Peers that need earlier entries get a
//!    snapshot.
//! 5. For a rollback, `datadir` writes etcd's files, and swaps them in.
//!
//! # Invariants
//!
//! - While the cluster is closed, nothing is sent or accepted in etcd's protocol.
//! - A message whose form stops etcd is not sent. Neither is an append from below the floor.
//! - Only frames of version 1 are sent. A leader's offer to accept proposals of version 2 is
//!   removed from received messages, so that no follower relies on it.
//! - Only a removed member gets the status 403 or 410, because etcd exits when it gets them.
//! - Every length and count that a peer sends is checked before memory is reserved for it.
//! - A snapshot that cannot be read to its end never looks complete to its receiver.
//!
//! # What it does not know
//!
//! The contents of entries and of snapshots.
//!
//! # Where to start
//!
//! [`EtcdTransport`], then the modules `sending`, `receiving` and `routes`.

mod connection;
mod etcd;
#[cfg(feature = "fuzzing")]
pub mod fuzzing;
mod link;
mod message;
mod mixed;
mod probe;
mod receiving;
mod routes;
mod rpc;
mod sending;
mod snapshot;
mod stream;
mod wire;

pub use self::etcd::EtcdTransport;
pub use self::mixed::MixedTransport;
pub use self::probe::{ExpectedCluster, ProbeError, ProbeResult, Prober};
