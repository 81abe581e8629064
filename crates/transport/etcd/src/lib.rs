//! etcd's peer protocol, for mixed clusters in which some members run etcd.
//!
//! ```text
//!   send ──► lane queue ──► response body of the peer's GET /raft/stream/…, or else POST /raft
//!   this member's GET /raft/stream/…, and the peer's POST /raft ──► Sink::frame
//!   call ──► /leases, /leases/internal, /members/promote/…, /members/hashkv, /version
//!   send_snapshot ──► POST /raft/snapshot ──► Sink::snapshot
//! ```
//!
//! The [`transport`] crate defines frames, lanes and the sink. The *native* transport is the one
//! that etcdd members use among themselves.
//!
//! [`EtcdTransport`] implements etcd's protocol over HTTP/1.1. A [`Prober`] detects whether a peer
//! runs etcd or etcdd. [`MixedTransport`] uses the probe results to choose between etcd's protocol
//! and the native one for each peer.
//!
//! Unlike the other transports, this one decodes frames and peer RPCs, because it has to translate
//! them. As in etcd, all messages except appends share one stream, so a large proposal can delay a
//! heartbeat.
//!
//! # The lifecycle of a mixed cluster
//!
//! 1. At startup, `lifecycle::peer_versions` checks whether any peer runs etcd. If so, either the
//!    member marks its empty storage engine as part of a mixed cluster, or the `datadir` crate
//!    converts etcd's data directory without changing any entry. If no peer responds, the
//!    conversion waits.
//! 2. `MixedTransport` probes each peer, and chooses the protocol for it (`mixed.rs`).
//! 3. The `state` crate applies entries as etcd does, and rejects commands that etcd could not
//!    apply. The `host` crate converts snapshots to and from etcd's format.
//!    `xtask/src/tidy/policies.rs` lists the modules that may depend on this mode.
//! 4. The `upkeep` crate switches the cluster to etcdd-only, or back to mixed, with a single log
//!    entry. Peers that need earlier entries get a snapshot instead.
//! 5. For a rollback to etcd, the `datadir` crate writes the data in etcd's file formats, and
//!    replaces etcdd's files with the result.
//!
//! # Invariants
//!
//! - In an etcdd-only cluster, nothing is sent or accepted in etcd's protocol.
//! - A message that would crash etcd is never sent. Neither is an append that starts below
//!   [`MixedStatus::floor`](transport::MixedStatus::floor).
//! - Only version 1 frames, which contain a plain `raftpb.Message`, are sent. An etcdd leader
//!   advertises that it also accepts proposals in version 2 frames. That flag is cleared in
//!   received messages, so that no follower tries to send such a frame in etcd's protocol.
//! - Only a removed member gets HTTP status 403 or 410, because etcd exits on those.
//! - Every length and count from a peer is validated before memory is allocated for it.
//! - A snapshot that cannot be read to the end never looks complete to its receiver.
//!
//! # Out of scope
//!
//! This crate treats the payloads of entries and the contents of snapshots as opaque bytes.
//!
//! # Where to start
//!
//! [`EtcdTransport`], then the `sending`, `receiving` and `routes` modules.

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
