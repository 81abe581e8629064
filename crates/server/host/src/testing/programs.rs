//! A transport in memory that claims to speak etcd's protocol, and names the programs of peers.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use transport::memory::Memory;
use transport::{
    CallTicket, Lane, Peer, PeerProgram, Source, Standing, Traffic, Transport, UnreadableSnapshot,
};
use units::NodeId;
use upkeep::question::Question;

use crate::Inbox;

/// What the transports of a cluster claim, and what they were given.
#[derive(Default)]
pub struct Programs {
    /// The members that count as etcd, with their releases.
    pub etcd: Mutex<BTreeMap<NodeId, [u16; 3]>>,
    /// The program of each peer that `etcd` does not list.
    pub others: Option<PeerProgram>,
    /// Whether the transports deny that they speak etcd's protocol.
    pub lacks_etcd_protocol: AtomicBool,
    /// The standing that each member has set last.
    pub standings: Mutex<BTreeMap<NodeId, Standing>>,
    /// The inbox of each member.
    pub inboxes: Mutex<BTreeMap<NodeId, Arc<Inbox>>>,
    /// The header and the content of the last snapshot that was sent to its end.
    pub snapshot: Mutex<Option<(Bytes, Vec<u8>)>>,
    /// The last token that was sent with a call.
    pub token: Mutex<Option<String>>,
}

impl Programs {
    /// The transport of a member.
    pub fn transport(
        self: &Arc<Self>,
        id: NodeId,
        memory: Memory,
        inbox: &Arc<Inbox>,
    ) -> Arc<dyn Transport> {
        self.inboxes.lock().insert(id, Arc::clone(inbox));
        self.standings.lock().remove(&id);
        Arc::new(Claiming { id, memory, programs: Arc::clone(self) })
    }
}

struct Claiming {
    id: NodeId,
    memory: Memory,
    programs: Arc<Programs>,
}

impl Transport for Claiming {
    fn send(&self, to: NodeId, lane: Lane, frame: Bytes) {
        self.memory.send(to, lane, frame);
    }

    fn call(&self, to: NodeId, ticket: CallTicket, request: Bytes) {
        // etcd does not answer this question, and no member answers an empty one.
        let is_unknown = self.programs.etcd.lock().contains_key(&to)
            && matches!(Question::from_wire(&request), Some(Question::Standing(())));
        let request = if is_unknown { Bytes::new() } else { request };
        self.memory.call(to, ticket, request);
    }

    fn send_snapshot(&self, to: NodeId, header: Bytes, source: Box<dyn Source>) {
        let programs = Arc::clone(&self.programs);
        let recorded = Recorded { source, header: header.clone(), content: Vec::new(), programs };
        self.memory.send_snapshot(to, header, Box::new(recorded));
    }

    fn set_peers(&self, peers: &[Peer]) {
        assert!(self.programs.standings.lock().contains_key(&self.id), "the standing comes first");
        self.memory.set_peers(peers);
    }

    fn set_removed(&self, members: &[NodeId]) {
        self.memory.set_removed(members);
    }

    fn connected(&self, peer: NodeId) -> Option<Duration> {
        self.memory.connected(peer)
    }

    fn reports_connections(&self) -> bool {
        self.memory.reports_connections()
    }

    fn traffic(&self, peer: NodeId) -> Option<Traffic> {
        self.memory.traffic(peer)
    }

    fn speaks_etcd(&self) -> bool {
        !self.programs.lacks_etcd_protocol.load(Ordering::Relaxed)
    }

    fn set_standing(&self, standing: Standing) {
        self.programs.standings.lock().insert(self.id, standing);
    }

    fn program(&self, peer: NodeId) -> Option<PeerProgram> {
        let listed = self.programs.etcd.lock().get(&peer).copied().map(PeerProgram::Etcd);
        listed.or(self.programs.others.filter(|_| peer != self.id))
    }

    fn call_with_token(&self, to: NodeId, ticket: CallTicket, request: Bytes, token: &str) {
        *self.programs.token.lock() = Some(token.to_owned());
        self.memory.call(to, ticket, request);
    }
}

/// Keeps a copy of a snapshot.
struct Recorded {
    source: Box<dyn Source>,
    header: Bytes,
    content: Vec<u8>,
    programs: Arc<Programs>,
}

impl Source for Recorded {
    fn next(&mut self) -> Result<Option<Bytes>, UnreadableSnapshot> {
        let chunk = self.source.next()?;
        match &chunk {
            Some(chunk) => self.content.extend_from_slice(chunk),
            None => {
                *self.programs.snapshot.lock() = Some((self.header.clone(), self.content.clone()));
            }
        }
        Ok(chunk)
    }
}
