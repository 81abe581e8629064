//! Tests that peer RPCs reveal no stored data to a caller that is not a member.

use std::sync::Arc;

use bytes::Bytes;
use prost::encoding::{bytes as field, uint64};
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};
use transport::memory::Memory;
use transport::{
    CallError, CallTicket, Lane, Peer, Responder, Sink, Source, Transport, UnreadableSnapshot,
};
use units::NodeId;

use crate::cluster::{CLUSTER, TestCluster, put_with, until_idle, urls, within, write};
use crate::leases::{LEASE, grant};

const SECRET: &str = "top-secret";

/// The protobuf field numbers of two peer RPCs, followed by the numbers of the repair steps.
const TIME_TO_LIVE: u32 = 2;
const REPAIR: u32 = 8;
const PREPARE: u64 = 1;
const MARK: u64 = 2;
const DIGEST: u64 = 3;
const SEND: u64 = 9;

/// A caller that is connected to one member's peer port, but is not in the cluster.
struct NonMember {
    network: Memory,
    member: NodeId,
    received: UnboundedReceiver<Bytes>,
}

/// Forwards all incoming responses and requests to a channel. An incoming snapshot is recorded as a
/// leak of the secret.
pub(crate) struct RecordingSink(pub(crate) UnboundedSender<Bytes>);

impl NonMember {
    fn new(cluster: &TestCluster, member: NodeId) -> Self {
        let (sender, received) = unbounded_channel();
        let network = cluster.network.join(CLUSTER, NodeId(99), Arc::new(RecordingSink(sender)));
        network.set_peers(&[Peer { id: member, urls: urls(member) }]);
        Self { network, member, received }
    }

    /// Sends a peer RPC whose fields are `numbers`, and checks that the response does not contain
    /// the secret. Returns the response as text.
    async fn call(&mut self, rpc: u32, numbers: &[u64]) -> String {
        let mut fields = Vec::new();
        let mut request = vec![1];
        (1..).zip(numbers).for_each(|(tag, number)| uint64::encode(tag, number, &mut fields));
        field::encode(rpc, &fields, &mut request);
        self.network.call(self.member, CallTicket(0), request.into());
        let response = within("an answer", self.received.recv()).await.expect("the network runs");
        let response = String::from_utf8_lossy(&response).into_owned();
        assert!(!response.contains(SECRET), "{response:?}");
        response
    }

    /// Like [`Self::call`], but retries if the call times out.
    async fn call_with_retry(&mut self, rpc: u32, numbers: &[u64]) -> String {
        within("an answer in time", async {
            let mut response = String::new();
            while response.is_empty() {
                response = self.call(rpc, numbers).await;
            }
            response
        })
        .await
    }
}

impl Sink for RecordingSink {
    fn frame(&self, _: NodeId, _: Lane, _: Bytes) {}

    fn call(&self, _: NodeId, request: Bytes, _: Box<dyn Responder>) {
        drop(self.0.send(request));
    }

    fn called(&self, _: CallTicket, result: Result<Bytes, CallError>) {
        drop(self.0.send(result.unwrap_or_default()));
    }

    fn snapshot(&self, _: NodeId, _: Bytes, _: &mut dyn Source) -> Result<(), UnreadableSnapshot> {
        drop(self.0.send(SECRET.into()));
        Err(UnreadableSnapshot("this peer ignores snapshots".into()))
    }

    fn snapshot_sent(&self, _: NodeId, _: bool) {}

    fn unreachable(&self, _: NodeId) {}

    fn removed(&self, _: NodeId) {}
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_steps_of_a_repair_return_no_data() {
    let (cluster, leader) = TestCluster::with_leader(3).await;
    write(cluster.member(leader), "key", SECRET).await;
    let mut outsider = NonMember::new(&cluster, leader);
    let target = cluster.other_than(leader).0;
    assert!(outsider.call_with_retry(REPAIR, &[PREPARE, 99, 1]).await.contains("no such member"));
    within("a copy for the named member", async {
        // Retry, because an election can lose the entry that marks the repair's log position.
        for repair in 2.. {
            for step in [PREPARE, MARK, DIGEST] {
                outsider.call(REPAIR, &[step, target, repair]).await;
            }
            if outsider.call(REPAIR, &[SEND, target, repair]).await.contains("has not arrived") {
                return;
            }
        }
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_leader_does_not_reveal_the_keys_of_a_lease() {
    let (cluster, leader) = TestCluster::with_leader(1).await;
    let member = cluster.member(leader);
    until_idle(member).await;
    member.keyspace().propose(grant(600)).await.expect("the lease is granted");
    member.keyspace().propose(put_with(SECRET, "1", LEASE)).await.expect("the lease exists");
    let mut outsider = NonMember::new(&cluster, leader);
    for with_keys in [0, 1] {
        outsider.call_with_retry(TIME_TO_LIVE, &[LEASE.0.cast_unsigned(), with_keys]).await;
    }
}
