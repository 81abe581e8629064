//! Options of a transport.

use std::net::IpAddr;
use std::num::NonZeroU64;
use std::time::Duration;

use units::{ClusterId, NodeId};

/// How long a call waits for its answer by default: etcd's request timeout with its default
/// election timeout.
pub const CALL_TIMEOUT: Duration = Duration::from_secs(7);

/// How long connecting may take by default: a second and etcd's default election timeout.
pub const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);

/// A rate for snapshots that no scheduler paces: half of a gigabit link.
pub const SNAPSHOT_BYTES_PER_SECOND: NonZeroU64 = NonZeroU64::new(64 << 20).expect("not zero");

/// This member's identity, its limits and its timeouts.
#[derive(Clone, Debug)]
pub struct Options {
    /// The cluster. Members of other clusters are rejected.
    pub cluster: ClusterId,
    /// This member.
    pub id: NodeId,
    /// Where this member listens for peers. It sends these URLs to members that do not know it yet.
    pub urls: Vec<String>,
    /// The largest frame, sent or received.
    pub frame_bytes_max: usize,
    /// How long a call waits for its answer.
    pub call_timeout: Duration,
    /// How long connecting may take.
    pub connect_timeout: Duration,
    /// How fast a snapshot is sent.
    pub snapshot_bytes_per_second: NonZeroU64,
    /// The source address of connections to peers. If there is none, the system chooses one.
    pub local_address: Option<IpAddr>,
}
