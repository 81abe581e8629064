//! Tests the eviction of unlisted members: those that have connected, but are not in the peer list.

use transport::suite::Recorder;
use units::ClusterId;

use super::*;
use crate::{CALL_TIMEOUT, SNAPSHOT_BYTES_PER_SECOND};

const CLUSTER: ClusterId = ClusterId(1);
const LOCAL: NodeId = NodeId(1_000);
const NEWCOMER: NodeId = NodeId(1_001);

/// A dialer that never connects.
struct NoopDialer;

impl Dialer for NoopDialer {
    type ConnectionState = ();
}

fn hello_from(from: NodeId) -> PeerHello {
    PeerHello { cluster: CLUSTER, from, to: LOCAL, urls: vec![format!("memory://{from}")] }
}

/// Returns a table with the maximum number of unlisted members, none of which has a stream.
fn full_table(connect_timeout: Duration) -> (PeerTable<NoopDialer>, Vec<NodeId>) {
    let options = Options {
        cluster: CLUSTER,
        id: LOCAL,
        urls: Vec::new(),
        frame_bytes_max: 1,
        call_timeout: CALL_TIMEOUT,
        connect_timeout,
        snapshot_bytes_per_second: SNAPSHOT_BYTES_PER_SECOND,
        local_address: None,
    };
    let runtime = Handle::current();
    let sink = Recorder::new();
    let meters = TrafficMeters::default();
    let peers =
        PeerTable::new(LocalMember { options, dialer: NoopDialer, runtime, sink, meters }, |_| {});
    let unlisted: Vec<NodeId> = (1..=UNLISTED_MAX as u64).map(NodeId).collect();
    for id in &unlisted {
        assert_eq!(peers.admit(&hello_from(*id)), Ok(()));
    }
    (peers, unlisted)
}

#[tokio::test]
async fn an_unlisted_member_is_not_evicted_within_the_connect_timeout() {
    let (peers, _) = full_table(Duration::from_secs(3600));
    assert_eq!(peers.admit(&hello_from(NEWCOMER)), Err(HelloRejection::UnknownSender));
}

#[tokio::test]
async fn only_an_unlisted_member_without_streams_is_evicted() {
    let (peers, unlisted) = full_table(Duration::ZERO);
    let open_stream = |id: &NodeId| peers.get(*id).unwrap().link.track_incoming();
    let mut streams: Vec<_> = unlisted.iter().map(open_stream).collect();
    assert_eq!(peers.admit(&hello_from(NEWCOMER)), Err(HelloRejection::UnknownSender));
    drop(streams.remove(0));
    assert_eq!(peers.admit(&hello_from(NEWCOMER)), Ok(()));
    assert!(peers.get(unlisted[0]).is_none() && peers.traffic(unlisted[0]).is_none());
    assert!(unlisted[1..].iter().all(|id| peers.get(*id).is_some()));
}
