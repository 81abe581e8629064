//! A mock transport for tests of mixed clusters, which have both etcd and etcdd members. It wraps
//! the in-memory transport, claims to support etcd's peer protocol, and reports chosen peers as
//! running etcd.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use transport::memory::Memory;
use transport::{
    CallTicket, Lane, MixedStatus, Peer, PeerProgram, Source, Traffic, Transport,
    UnreadableSnapshot,
};
use units::NodeId;
use upkeep::peer_rpc::PeerRequest;

use crate::Inbox;

/// The state that the mock transports of a cluster share: what they report, and what they have
/// recorded.
#[derive(Default)]
pub struct MockTransportState {
    /// The members that are reported as running etcd, with their releases.
    pub etcd_releases: Mutex<BTreeMap<NodeId, [u16; 3]>>,
    /// The server software that is reported for the peers that are not in `etcd_releases`.
    pub unlisted_peers: Option<PeerProgram>,
    /// Whether the transports report that they do not support etcd's peer protocol.
    pub lacks_etcd_protocol: AtomicBool,
    /// The status ([`MixedStatus`]) that each member last passed to its transport. It says, among
    /// other things, whether the cluster is mixed.
    pub statuses: Mutex<BTreeMap<NodeId, MixedStatus>>,
    /// The inbox of each member.
    pub inboxes: Mutex<BTreeMap<NodeId, Arc<Inbox>>>,
    /// The header and content of the last snapshot that was sent completely.
    pub last_snapshot: Mutex<Option<(Bytes, Vec<u8>)>>,
    /// The last auth token that was sent with a call.
    pub last_token: Mutex<Option<String>>,
    /// If set, every connection is reported to have this age.
    pub connection_age: Mutex<Option<Duration>>,
}

impl MockTransportState {
    /// Creates the mock transport of a member.
    pub fn transport(
        self: &Arc<Self>,
        id: NodeId,
        memory: Memory,
        inbox: &Arc<Inbox>,
    ) -> Arc<dyn Transport> {
        self.inboxes.lock().insert(id, Arc::clone(inbox));
        self.statuses.lock().remove(&id);
        Arc::new(MockTransport { id, memory, state: Arc::clone(self) })
    }
}

struct MockTransport {
    id: NodeId,
    memory: Memory,
    state: Arc<MockTransportState>,
}

impl Transport for MockTransport {
    fn send(&self, to: NodeId, lane: Lane, frame: Bytes) {
        self.memory.send(to, lane, frame);
    }

    fn call(&self, to: NodeId, ticket: CallTicket, request: Bytes) {
        // etcd does not respond to a status request. To simulate that, replace the request with an
        // empty one, which every member ignores.
        let is_unsupported = self.state.etcd_releases.lock().contains_key(&to)
            && matches!(PeerRequest::from_wire(&request), Some(PeerRequest::Status(())));
        let request = if is_unsupported { Bytes::new() } else { request };
        self.memory.call(to, ticket, request);
    }

    fn send_snapshot(&self, to: NodeId, header: Bytes, source: Box<dyn Source>) {
        let state = Arc::clone(&self.state);
        let recording =
            RecordingSource { source, header: header.clone(), content: Vec::new(), state };
        self.memory.send_snapshot(to, header, Box::new(recording));
    }

    fn set_peers(&self, peers: &[Peer]) {
        assert!(
            self.state.statuses.lock().contains_key(&self.id),
            "`set_mixed_status` must be called before `set_peers`"
        );
        self.memory.set_peers(peers);
    }

    fn set_removed(&self, members: &[NodeId]) {
        self.memory.set_removed(members);
    }

    fn connected(&self, peer: NodeId) -> Option<Duration> {
        self.memory.connected(peer).map(|age| self.state.connection_age.lock().unwrap_or(age))
    }

    fn reports_connections(&self) -> bool {
        self.memory.reports_connections()
    }

    fn traffic(&self, peer: NodeId) -> Option<Traffic> {
        self.memory.traffic(peer)
    }

    fn speaks_etcd(&self) -> bool {
        !self.state.lacks_etcd_protocol.load(Ordering::Relaxed)
    }

    fn set_mixed_status(&self, status: MixedStatus) {
        self.state.statuses.lock().insert(self.id, status);
    }

    fn program(&self, peer: NodeId) -> Option<PeerProgram> {
        let etcd_server =
            self.state.etcd_releases.lock().get(&peer).copied().map(PeerProgram::Etcd);
        etcd_server.or(self.state.unlisted_peers.filter(|_| peer != self.id))
    }

    fn call_with_token(&self, to: NodeId, ticket: CallTicket, request: Bytes, token: &str) {
        *self.state.last_token.lock() = Some(token.to_owned());
        self.memory.call(to, ticket, request);
    }
}

/// A snapshot source that records the data that passes through it.
struct RecordingSource {
    source: Box<dyn Source>,
    header: Bytes,
    content: Vec<u8>,
    state: Arc<MockTransportState>,
}

impl Source for RecordingSource {
    fn next(&mut self) -> Result<Option<Bytes>, UnreadableSnapshot> {
        let chunk = self.source.next()?;
        match &chunk {
            Some(chunk) => self.content.extend_from_slice(chunk),
            None => {
                *self.state.last_snapshot.lock() =
                    Some((self.header.clone(), self.content.clone()));
            }
        }
        Ok(chunk)
    }
}
