//! An in-process network for tests, which can partition members and drop frames. [`Network`]
//! connects the members, and [`Memory`] is the [`Transport`] of one member.
//!
//! All members must run in the same process. Nothing is persisted or encrypted.

use alloc::boxed::Box;
use alloc::collections::{BTreeMap, BTreeSet};
use alloc::string::ToString;
use core::time::Duration;
use std::sync::Arc;
use std::sync::mpsc::{self, Receiver, RecvTimeoutError, SyncSender};
use std::thread;
use std::time::Instant;

use bytes::Bytes;
use parking_lot::{Mutex, MutexGuard};
use units::{ClusterId, NodeId};

use crate::{
    CallError, CallTicket, Lane, Peer, Responder, Sink, Source, Transport, UnreadableSnapshot,
};

/// The capacity of each of a member's receive queues, one per lane. It is small so that tests can
/// fill it.
const LANE_FRAMES_MAX: usize = 128;

/// The default timeout of an RPC.
const CALL_TIMEOUT: Duration = Duration::from_secs(1);

/// An in-process network. Clones share the same members and injected faults.
#[derive(Clone, Default)]
pub struct Network {
    state: Arc<Mutex<NetworkState>>,
}

/// The transport of one member. Dropping it removes the member from the network.
pub struct Memory {
    network: Network,
    id: NodeId,
    join_id: JoinId,
}

/// Distinguishes successive joins with the same member ID, so that the [`Memory`] of a member that
/// has left cannot be mistaken for that of a member that joined later with the same ID.
type JoinId = u64;

#[derive(Default)]
struct NetworkState {
    members: BTreeMap<NodeId, NetworkMember>,
    last_join_id: JoinId,
    /// The `(sender, receiver)` pairs whose traffic is blocked.
    blocked_routes: BTreeSet<(NodeId, NodeId)>,
    frames_to_drop: BTreeMap<(NodeId, NodeId), usize>,
    snapshots_in_flight: BTreeSet<(NodeId, NodeId)>,
    call_timeout: Option<Duration>,
}

struct NetworkMember {
    cluster: ClusterId,
    join_id: JoinId,
    joined_at: Instant,
    lanes: [SyncSender<(NodeId, Bytes)>; Lane::ALL.len()],
    sink: Arc<dyn Sink>,
    /// The peers passed to the last [`Transport::set_peers`].
    listed_peers: BTreeSet<NodeId>,
    /// Members that have sent something to this member, but are not in `listed_peers`. They are
    /// reachable too, because this member's peer list may be out of date.
    unlisted_peers: BTreeSet<NodeId>,
    removed: BTreeSet<NodeId>,
}

/// Whether one member can reach another.
enum RouteState {
    /// Frames are delivered.
    Reachable,
    /// Frames are dropped, and the peer is reported as unreachable.
    Unreachable,
    /// The receiver rejects the sender as a removed member.
    Removed,
}

impl Network {
    /// Adds a member, and returns its transport. The sink is called from the network's threads.
    #[must_use]
    pub fn join(&self, cluster: ClusterId, id: NodeId, sink: Arc<dyn Sink>) -> Memory {
        let lanes = Lane::ALL.map(|lane| {
            let (sender, receiver) = mpsc::sync_channel(LANE_FRAMES_MAX);
            let sink = Arc::clone(&sink);
            thread::spawn(move || deliver(&receiver, lane, &*sink));
            sender
        });
        let mut state = self.lock();
        state.last_join_id += 1;
        let join_id = state.last_join_id;
        let member = NetworkMember {
            cluster,
            join_id,
            joined_at: Instant::now(),
            lanes,
            sink,
            listed_peers: BTreeSet::new(),
            unlisted_peers: BTreeSet::new(),
            removed: BTreeSet::new(),
        };
        let previous = state.members.insert(id, member);
        assert!(previous.is_none(), "member {id} has joined this network already");
        drop(state);
        Memory { network: self.clone(), id, join_id }
    }

    /// Sets the timeout of subsequent RPCs. The default is one second.
    pub fn set_call_timeout(&self, timeout: Duration) {
        self.lock().call_timeout = Some(timeout);
    }

    /// Removes a member, as if its process had exited.
    pub fn leave(&self, id: NodeId) {
        self.lock().members.remove(&id);
    }

    /// Reports to the member `to` that `peer` is [down](Sink::peer_down), whether or not it is. The
    /// report can overtake queued frames.
    pub fn report_down(&self, peer: NodeId, to: NodeId) {
        let sink = self.lock().members.get(&to).map(|member| Arc::clone(&member.sink));
        if let Some(sink) = sink {
            sink.peer_down(peer);
        }
    }

    /// Blocks all traffic from one member to another, in that direction only.
    pub fn cut(&self, from: NodeId, to: NodeId) {
        self.lock().blocked_routes.insert((from, to));
    }

    /// Heals all partitions, and stops dropping frames.
    pub fn heal(&self) {
        let mut state = self.lock();
        state.blocked_routes.clear();
        state.frames_to_drop.clear();
    }

    /// Silently drops the next `frames` frames from one member to another.
    pub fn lose(&self, from: NodeId, to: NodeId, frames: usize) {
        self.lock().frames_to_drop.insert((from, to), frames);
    }

    fn lock(&self) -> MutexGuard<'_, NetworkState> {
        self.state.lock()
    }
}

impl Memory {
    fn sink(&self) -> Option<Arc<dyn Sink>> {
        let state = self.network.lock();
        let member = state.members.get(&self.id)?;
        (member.join_id == self.join_id).then(|| Arc::clone(&member.sink))
    }
}

impl NetworkState {
    fn route(&self, from: NodeId, to: NodeId) -> RouteState {
        let (Some(sender), Some(receiver)) = (self.members.get(&from), self.members.get(&to))
        else {
            return RouteState::Unreachable;
        };
        if !(sender.listed_peers.contains(&to) || sender.unlisted_peers.contains(&to))
            || sender.cluster != receiver.cluster
            || self.blocked_routes.contains(&(from, to))
        {
            return RouteState::Unreachable;
        }
        if receiver.removed.contains(&from) { RouteState::Removed } else { RouteState::Reachable }
    }

    /// Lets the receiver send to `from`, even if `from` is not in the receiver's peer list.
    fn register_sender(&mut self, from: NodeId, to: NodeId) {
        if let Some(receiver) = self.members.get_mut(&to)
            && !receiver.listed_peers.contains(&from)
        {
            receiver.unlisted_peers.insert(from);
        }
    }

    fn should_drop_frame(&mut self, from: NodeId, to: NodeId) -> bool {
        match self.frames_to_drop.get_mut(&(from, to)) {
            Some(remaining) if *remaining > 0 => {
                *remaining -= 1;
                true
            }
            _ => false,
        }
    }
}

fn deliver(frames: &Receiver<(NodeId, Bytes)>, lane: Lane, sink: &dyn Sink) {
    for (from, frame) in frames {
        sink.frame(from, lane, frame);
    }
}

impl Transport for Memory {
    fn send(&self, to: NodeId, lane: Lane, frame: Bytes) {
        let Some(sink) = self.sink() else { return };
        let mut state = self.network.lock();
        let route = state.route(self.id, to);
        let sent = match route {
            // A dropped frame counts as sent, because a sender on a real network would not notice
            // the loss either.
            RouteState::Reachable if state.should_drop_frame(self.id, to) => true,
            RouteState::Reachable => {
                state.register_sender(self.id, to);
                let lanes = &state.members[&to].lanes;
                lanes[lane as usize].try_send((self.id, frame)).is_ok()
            }
            RouteState::Unreachable | RouteState::Removed => false,
        };
        // The lock is released before the sink is called, because the sink may send another frame.
        drop(state);
        if matches!(route, RouteState::Removed) {
            sink.removed(to);
        }
        if !sent {
            sink.unreachable(to);
        }
    }

    fn call(&self, to: NodeId, ticket: CallTicket, request: Bytes) {
        let Some(caller) = self.sink() else { return };
        let mut state = self.network.lock();
        if !matches!(state.route(self.id, to), RouteState::Reachable) {
            drop(state);
            caller.called(ticket, Err(CallError::Unreachable));
            return;
        }
        state.register_sender(self.id, to);
        let callee = Arc::clone(&state.members[&to].sink);
        let timeout = state.call_timeout.unwrap_or(CALL_TIMEOUT);
        drop(state);
        let from = self.id;
        thread::spawn(move || {
            let (response_tx, response_rx) = mpsc::sync_channel(1);
            callee.call(from, request, Box::new(ChannelResponder(response_tx)));
            let response = response_rx.recv_timeout(timeout).map_err(|error| match error {
                RecvTimeoutError::Disconnected => CallError::NoAnswer,
                RecvTimeoutError::Timeout => CallError::TimedOut,
            });
            caller.called(ticket, response);
        });
    }

    fn send_snapshot(&self, to: NodeId, header: Bytes, source: Box<dyn Source>) {
        let Some(sender) = self.sink() else { return };
        let mut state = self.network.lock();
        let route = (self.id, to);
        if !matches!(state.route(self.id, to), RouteState::Reachable)
            || !state.snapshots_in_flight.insert(route)
        {
            drop(state);
            sender.snapshot_sent(to, false);
            return;
        }
        state.register_sender(self.id, to);
        let receiver = Arc::clone(&state.members[&to].sink);
        drop(state);
        let network = self.network.clone();
        thread::spawn(move || {
            let mut source = PartitionableSource { network: &network, route, source };
            let arrived = receiver.snapshot(route.0, header, &mut source).is_ok();
            // Free the slot before reporting the result, because the sink may react by sending the
            // next snapshot.
            network.lock().snapshots_in_flight.remove(&route);
            sender.snapshot_sent(to, arrived);
        });
    }

    fn set_peers(&self, peers: &[Peer]) {
        let mut state = self.network.lock();
        let Some(member) = state.members.get_mut(&self.id) else { return };
        let listed_peers: BTreeSet<NodeId> = peers.iter().map(|peer| peer.id).collect();
        member.removed.extend(member.listed_peers.difference(&listed_peers));
        member.unlisted_peers.retain(|id| !listed_peers.contains(id));
        member.listed_peers = listed_peers;
    }

    fn set_removed(&self, members: &[NodeId]) {
        let mut state = self.network.lock();
        let Some(member) = state.members.get_mut(&self.id) else { return };
        for id in members {
            member.listed_peers.remove(id);
            member.unlisted_peers.remove(id);
            member.removed.insert(*id);
        }
    }

    fn connected(&self, peer: NodeId) -> Option<Duration> {
        let state = self.network.lock();
        matches!(state.route(self.id, peer), RouteState::Reachable).then(|| {
            let connected_since =
                state.members[&peer].joined_at.max(state.members[&self.id].joined_at);
            connected_since.elapsed()
        })
    }
}

impl Drop for Memory {
    fn drop(&mut self) {
        let mut state = self.network.lock();
        if state.members.get(&self.id).is_some_and(|member| member.join_id == self.join_id) {
            state.members.remove(&self.id);
        }
    }
}

struct ChannelResponder(SyncSender<Bytes>);

impl Responder for ChannelResponder {
    fn give(self: Box<Self>, response: Bytes) {
        // The caller may have stopped waiting.
        drop(self.0.try_send(response));
    }
}

/// A snapshot source that fails as soon as the sender is partitioned from the receiver.
struct PartitionableSource<'a> {
    network: &'a Network,
    route: (NodeId, NodeId),
    source: Box<dyn Source>,
}

impl Source for PartitionableSource<'_> {
    fn next(&mut self) -> Result<Option<Bytes>, UnreadableSnapshot> {
        if self.network.lock().blocked_routes.contains(&self.route) {
            return Err(UnreadableSnapshot("the network is cut".to_string()));
        }
        self.source.next()
    }
}
