use transport::suite::Recorder;
use units::ClusterId;

use super::*;
use crate::{CALL_TIMEOUT, SNAPSHOT_BYTES_PER_SECOND};

const CLUSTER: ClusterId = ClusterId(1);
const OWN: NodeId = NodeId(1_000);
const LATE: NodeId = NodeId(1_001);

/// Makes no connection.
struct Idle;

impl Dialer for Idle {
    type Kept = ();
}

fn caller(from: NodeId) -> Introduction {
    Introduction { cluster: CLUSTER, from, to: OWN, urls: vec![format!("memory://{from}")] }
}

/// A table with the most strangers. None of them has a stream.
fn full(connect_timeout: Duration) -> (Peers<Idle>, Vec<NodeId>) {
    let options = Options {
        cluster: CLUSTER,
        id: OWN,
        urls: Vec::new(),
        frame_bytes_max: 1,
        call_timeout: CALL_TIMEOUT,
        connect_timeout,
        snapshot_bytes_per_second: SNAPSHOT_BYTES_PER_SECOND,
        local_address: None,
    };
    let (runtime, sink, meters) = (Handle::current(), Recorder::new(), Meters::default());
    let peers = Peers::new(LocalMember { options, dialer: Idle, runtime, sink, meters }, |_| {});
    let strangers: Vec<NodeId> = (1..=STRANGERS_MAX as u64).map(NodeId).collect();
    for id in &strangers {
        assert_eq!(peers.admit(&caller(*id)), Ok(()));
    }
    (peers, strangers)
}

#[tokio::test]
async fn a_stranger_keeps_its_place_while_it_may_connect() {
    let (peers, _) = full(Duration::from_secs(3600));
    assert_eq!(peers.admit(&caller(LATE)), Err(Refusal::Unknown));
}

#[tokio::test]
async fn only_a_stranger_without_streams_makes_room() {
    let (peers, strangers) = full(Duration::ZERO);
    let open = |id: &NodeId| peers.get(*id).unwrap().line.count_incoming();
    let mut streams: Vec<_> = strangers.iter().map(open).collect();
    assert_eq!(peers.admit(&caller(LATE)), Err(Refusal::Unknown));
    drop(streams.remove(0));
    assert_eq!(peers.admit(&caller(LATE)), Ok(()));
    assert!(peers.get(strangers[0]).is_none() && peers.traffic(strangers[0]).is_none());
    assert!(strangers[1..].iter().all(|id| peers.get(*id).is_some()));
}
