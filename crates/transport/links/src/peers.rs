//! The table of peers, and the decision which callers are admitted.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::{Mutex, RwLock};
use tokio::runtime::Handle;
use tracing::{info, warn};
use transport::{CallError, CallTicket, Lane, Peer, Sink, Source, Traffic};
use units::NodeId;

use crate::question::Asked;
use crate::refused_peers::RefusedPeers;
use crate::snapshot::{self, OutgoingSnapshot};
use crate::{
    ConnectionSource, InboundLink, Introduction, Meters, Options, Outgoing, PeerLink, Refusal,
    Remote,
};

/// The most strangers: callers of this cluster that are not among this member's peers. Further
/// ones are admitted when some of these have become peers or are gone.
const STRANGERS_MAX: usize = 16;

/// What a transport uses to connect to peers.
pub trait Dialer: Send + Sync + 'static {
    /// The connection state that the transport stores for each peer. The default value means that
    /// there has been no connection yet.
    type Kept: Clone + Default + Send + Sync + 'static;
}

/// This member, and everything that its peers share.
pub struct LocalMember<D> {
    /// This member's identity, its limits and its timeouts.
    pub options: Options,
    /// Connects to peers.
    pub dialer: D,
    /// Runs the tasks that serve peers.
    pub runtime: Handle,
    /// Receives everything that peers send.
    pub sink: Arc<dyn Sink>,
    /// Counts what is exchanged with each peer.
    pub meters: Meters,
}

/// All members that this member exchanges frames with.
pub struct Peers<D: Dialer> {
    local: Arc<LocalMember<D>>,
    begin: Begin<D>,
    table: RwLock<Table<D>>,
    refused_peers: Mutex<RefusedPeers>,
}

/// Starts the tasks that keep a new peer connected.
type Begin<D> = Box<dyn Fn(&Remote<D>) + Send + Sync>;

struct Table<D: Dialer> {
    peers: BTreeMap<NodeId, Arc<Remote<D>>>,
    /// Callers that say that they belong to this cluster, and that are not among `peers`.
    strangers: BTreeMap<NodeId, Arc<Remote<D>>>,
    /// The connections of peers to their former URLs. They are used until the new URLs answer,
    /// because a member is restarted with them only after the update.
    former: BTreeMap<NodeId, Arc<Remote<D>>>,
    removed: BTreeSet<NodeId>,
}

impl<D: Dialer> Table<D> {
    /// Whether the caller is admitted; `None` if the table does not decide that.
    fn verdict(&self, from: NodeId) -> Option<Result<(), Refusal>> {
        if self.removed.contains(&from) {
            return Some(Err(Refusal::Removed));
        }
        self.peers.contains_key(&from).then_some(Ok(()))
    }
}

impl<D: Dialer> Peers<D> {
    /// Starts without peers. Calls `begin` for each new peer, which starts the tasks that keep the
    /// peer connected.
    pub fn new(local: LocalMember<D>, begin: impl Fn(&Remote<D>) + Send + Sync + 'static) -> Self {
        let table = Table {
            peers: BTreeMap::new(),
            strangers: BTreeMap::new(),
            former: BTreeMap::new(),
            removed: BTreeSet::new(),
        };
        Self {
            local: Arc::new(local),
            begin: Box::new(begin),
            table: RwLock::new(table),
            refused_peers: Mutex::default(),
        }
    }

    /// This member.
    pub fn local(&self) -> &Arc<LocalMember<D>> {
        &self.local
    }

    /// The peer or stranger with this id.
    pub fn get(&self, id: NodeId) -> Option<Arc<Remote<D>>> {
        let table = self.table.read();
        let remote = table.peers.get(&id).or_else(|| table.strangers.get(&id)).cloned();
        let Some(former) = table.former.get(&id) else { return remote };
        let is_connected = |remote: &Arc<Remote<D>>| remote.line.is_dialed();
        if is_connected(former) && !remote.as_ref().is_some_and(is_connected) {
            return Some(Arc::clone(former));
        }
        drop(table);
        self.table.write().former.remove(&id);
        remote
    }

    /// See [`transport::Transport::send`].
    pub fn send(&self, to: NodeId, lane: Lane, frame: Bytes) {
        let is_sendable = frame.len() <= self.local.options.frame_bytes_max;
        if !is_sendable {
            warn!(
                "remote-peer-id" = %to,
                "bytes" = frame.len(),
                "dropped a frame that exceeds the size limit"
            );
        }
        let remote = self.get(to).filter(|_| is_sendable);
        if !remote.is_some_and(|remote| remote.line.push(lane, frame)) {
            self.local.sink.unreachable(to);
        }
    }

    /// See [`transport::Transport::call`]. `ask` sends the request and returns the answer.
    pub fn call<F>(
        &self,
        to: NodeId,
        ticket: CallTicket,
        request: Bytes,
        ask: impl FnOnce(Arc<PeerLink<D>>, Bytes) -> F + Send + 'static,
    ) where
        F: Future<Output = Result<Bytes, CallError>> + Send,
    {
        // If the peer is not known, dropping `asked` reports it as unreachable.
        let asked = Asked::new(Arc::clone(&self.local.sink), ticket);
        if let Some(remote) = self.get(to) {
            remote.ask(asked, request, ask);
        }
    }

    /// See [`transport::Transport::send_snapshot`]. `transmit` makes one attempt, and returns the
    /// length of its content.
    pub fn send_snapshot<F>(
        &self,
        to: NodeId,
        header: Bytes,
        source: Box<dyn Source>,
        transmit: impl Fn(Arc<PeerLink<D>>, OutgoingSnapshot) -> F + Send + 'static,
    ) where
        F: Future<Output = Result<u64, snapshot::TransferError>> + Send,
    {
        match self.get(to) {
            Some(remote) => {
                snapshot::send(&remote, OutgoingSnapshot::new(header, source), transmit)
            }
            None => self.local.sink.snapshot_sent(to, false),
        }
    }

    /// See [`transport::Transport::connected`].
    pub fn connected(&self, peer: NodeId) -> Option<Duration> {
        self.get(peer)?.line.connected()
    }

    /// See [`transport::Transport::is_inbound_only`].
    pub fn is_inbound_only(&self, peer: NodeId) -> bool {
        self.get(peer).is_some_and(|remote| remote.line.is_inbound_only())
    }

    /// Offers a connection that the peer has opened, for the times when dialing it fails. Returns
    /// the frames to send on it, by `Lane as usize`. They end when the link is replaced, or when
    /// the peer is removed or gets other URLs. Returns `None` unless the caller is a trusted peer.
    pub async fn offer_inbound(
        &self,
        from: NodeId,
        source: ConnectionSource,
    ) -> Option<(InboundLink<D>, [Outgoing; Lane::ALL.len()])> {
        // A stranger has named its URLs itself, so they prove nothing.
        let remote = self.table.read().peers.get(&from).cloned()?;
        source.is_trusted_for(&remote.line.peer.urls).await.then(|| remote.line.attach_inbound())
    }

    /// See [`transport::Transport::traffic`].
    pub fn traffic(&self, peer: NodeId) -> Option<Traffic> {
        self.local.meters.traffic(peer)
    }

    /// See [`transport::Transport::set_peers`].
    pub fn set(&self, peers: &[Peer]) {
        let mut table = self.table.write();
        let mut former = std::mem::take(&mut table.peers);
        for peer in peers.iter().filter(|peer| peer.id != self.local.options.id) {
            // A stranger that becomes a peer keeps its connections, so that frames on them are not
            // lost.
            let kept = former.remove(&peer.id).or_else(|| table.strangers.remove(&peer.id));
            let remote = match kept {
                Some(remote) if remote.line.peer == *peer => remote,
                replaced => {
                    let remote = self.start(peer.clone(), replaced.as_deref());
                    let working = replaced.filter(|former| former.line.is_dialed());
                    table.former.extend(working.map(|former| (peer.id, former)));
                    remote
                }
            };
            table.peers.insert(peer.id, remote);
        }
        table.former.retain(|id, _| !former.contains_key(id));
        table.removed.extend(former.into_keys());
    }

    /// See [`transport::Transport::set_removed`].
    pub fn remove(&self, members: &[NodeId]) {
        let mut table = self.table.write();
        for id in members {
            table.peers.remove(id);
            table.strangers.remove(id);
            table.former.remove(id);
            table.removed.insert(*id);
            self.local.meters.forget(*id);
        }
    }

    /// Decides whether a caller is admitted. Frames can be sent to every admitted caller.
    ///
    /// # Errors
    ///
    /// When the caller is refused.
    pub fn admit(&self, caller: &Introduction) -> Result<(), Refusal> {
        let verdict = self.refusal(caller);
        // Each change is logged once, because a refused peer retries and would fill the log.
        let is_news = self.refused_peers.lock().is_news(caller, verdict);
        if let (Err(refusal), true) = (verdict, is_news) {
            warn!(
                "local-member-id" = %self.local.options.id,
                "local-cluster-id" = %self.local.options.cluster,
                "remote-peer-id" = %caller.from,
                "remote-cluster-id" = %caller.cluster,
                "reason" = %refusal,
                "rejected a peer"
            );
            self.log_as_etcd(caller, refusal);
        }
        verdict
    }

    /// Logs the refusals for which etcd has a line of its own.
    fn log_as_etcd(&self, caller: &Introduction, refusal: Refusal) {
        let options = &self.local.options;
        match refusal {
            Refusal::AnotherCluster => warn!(
                "local-member-id" = %options.id,
                "local-member-cluster-id" = %options.cluster,
                "remote-peer-server-name" = %caller.from,
                "remote-peer-cluster-id" = %caller.cluster,
                "request cluster ID mismatch"
            ),
            Refusal::Removed => warn!(
                "local-member-id" = %options.id,
                "remote-peer-id-stream-handler" = %options.id,
                "remote-peer-id-from" = %caller.from,
                "rejected stream from remote peer because it was removed"
            ),
            Refusal::AnotherMember | Refusal::Unknown => {}
        }
    }

    fn refusal(&self, caller: &Introduction) -> Result<(), Refusal> {
        let options = &self.local.options;
        if caller.cluster != options.cluster {
            return Err(Refusal::AnotherCluster);
        }
        if caller.to != options.id || caller.from == options.id {
            return Err(Refusal::AnotherMember);
        }
        // The lock is released here, because `welcome` would wait for it forever.
        let known = self.table.read().verdict(caller.from);
        known.unwrap_or_else(|| self.welcome(caller))
    }

    /// Admits a stranger. A member that is behind may not know the current leader yet. If it
    /// refused that leader, it would stay behind.
    fn welcome(&self, caller: &Introduction) -> Result<(), Refusal> {
        let mut table = self.table.write();
        // The caller may have become a peer or been removed since the table was read.
        if let Some(verdict) = table.verdict(caller.from) {
            return verdict;
        }
        let peer = Peer { id: caller.from, urls: caller.urls.clone() };
        if table.strangers.get(&caller.from).is_some_and(|remote| remote.line.peer == peer) {
            return Ok(());
        }
        // A member that has ended before it was added is never removed.
        if table.strangers.len() >= STRANGERS_MAX {
            for (id, _) in table.strangers.extract_if(.., |_, remote| remote.is_gone()) {
                self.local.meters.forget(id);
            }
        }
        let is_full = table.strangers.len() >= STRANGERS_MAX;
        if peer.urls.is_empty() || (is_full && !table.strangers.contains_key(&caller.from)) {
            return Err(Refusal::Unknown);
        }
        info!(
            "local-member-id" = %self.local.options.id,
            "remote-peer-id" = %peer.id,
            "remote-peer-urls" = ?peer.urls,
            "added remote peer"
        );
        let remote = self.start(peer, table.strangers.get(&caller.from).map(Arc::as_ref));
        table.strangers.insert(caller.from, remote);
        Ok(())
    }

    /// Whether the member with this id was removed from the cluster.
    pub fn is_removed(&self, id: NodeId) -> bool {
        self.table.read().removed.contains(&id)
    }

    fn start(&self, peer: Peer, former: Option<&Remote<D>>) -> Arc<Remote<D>> {
        let remote = Remote::new(Arc::clone(&self.local), peer, former);
        (self.begin)(&remote);
        Arc::new(remote)
    }
}

#[cfg(test)]
mod tests;
