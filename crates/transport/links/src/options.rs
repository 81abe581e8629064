//! The options that all peer transports share, and their defaults.

use std::net::IpAddr;
use std::num::NonZeroU64;
use std::time::Duration;

use units::{ClusterId, NodeId};

/// The default timeout of a peer RPC. It equals etcd's request timeout with the default election
/// timeout.
pub const CALL_TIMEOUT: Duration = Duration::from_secs(7);

/// The default timeout for connecting to a peer: one second plus etcd's default election timeout.
pub const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);

/// A fixed rate limit for sending snapshots, for use when no scheduler throttles them: half the
/// bandwidth of a gigabit link.
pub const SNAPSHOT_BYTES_PER_SECOND: NonZeroU64 = NonZeroU64::new(64 << 20).expect("not zero");

/// This member's identity, and the limits and timeouts of its transport.
#[derive(Clone, Debug)]
pub struct Options {
    /// The cluster ID. Members of other clusters are rejected.
    pub cluster: ClusterId,
    /// This member's ID.
    pub id: NodeId,
    /// This member's peer URLs. It advertises them when it connects, for members that do not know
    /// it yet.
    pub urls: Vec<String>,
    /// The size limit for a frame, whether sent or received.
    pub frame_bytes_max: usize,
    /// How long a peer RPC waits for its response.
    pub call_timeout: Duration,
    /// How long connecting may take.
    pub connect_timeout: Duration,
    /// The rate limit for sending a snapshot.
    pub snapshot_bytes_per_second: NonZeroU64,
    /// The source address of connections to peers. If `None`, the operating system chooses one.
    pub local_address: Option<IpAddr>,
}
