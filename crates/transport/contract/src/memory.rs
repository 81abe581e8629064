//! A network inside the process, for tests. A test can cut connections and lose frames.
//!
//! It connects members of one process only. Nothing is durable or encrypted.

use alloc::boxed::Box;
use alloc::collections::{BTreeMap, BTreeSet};
use alloc::string::ToString;
use core::panic::AssertUnwindSafe;
use core::time::Duration;
use std::sync::Arc;
use std::sync::mpsc::{self, Receiver, RecvTimeoutError, SyncSender};
use std::thread;
use std::time::Instant;

use bytes::Bytes;
use parking_lot::{Mutex, MutexGuard};
use units::{ClusterId, NodeId};

use crate::{
    Answer, CallError, CallTicket, Lane, Peer, Sink, Source, Transport, UnreadableSnapshot,
};

/// The most frames that wait in one lane of one member. Small, so that tests reach the limit.
const LANE_FRAMES_MAX: usize = 128;

/// How long a request waits for its answer by default.
const CALL_TIMEOUT: Duration = Duration::from_secs(1);

/// A network. Clones share its members and faults.
#[derive(Clone, Default)]
pub struct Network {
    state: Arc<AssertUnwindSafe<Mutex<State>>>,
}

/// The transport of one member. Dropping it removes the member from the network.
pub struct Memory {
    network: Network,
    id: NodeId,
    joined: Joining,
}

/// Counts joins, so that the [`Memory`] of a member that has left does not act for a member that
/// joined later with the same id.
type Joining = u64;

#[derive(Default)]
struct State {
    members: BTreeMap<NodeId, Member>,
    joinings: Joining,
    cut: BTreeSet<(NodeId, NodeId)>,
    to_lose: BTreeMap<(NodeId, NodeId), usize>,
    snapshots: BTreeSet<(NodeId, NodeId)>,
    call_timeout: Option<Duration>,
}

struct Member {
    cluster: ClusterId,
    joined: Joining,
    since: Instant,
    lanes: [SyncSender<(NodeId, Bytes)>; Lane::ALL.len()],
    sink: Arc<dyn Sink>,
    /// The peers of the last [`Transport::set_peers`].
    known: BTreeSet<NodeId>,
    /// Members outside this list that have sent something. This member can answer them, because a
    /// new member may learn of them only later.
    strangers: BTreeSet<NodeId>,
    removed: BTreeSet<NodeId>,
}

/// Whether one member can reach another.
enum Route {
    /// Frames arrive.
    Open,
    /// Frames are lost, and the sender is told.
    Closed,
    /// The receiver refuses the sender as a removed member.
    Removed,
}

impl Network {
    /// Adds a member. Its sink is called from threads of the network.
    #[must_use]
    pub fn join(&self, cluster: ClusterId, id: NodeId, sink: Arc<dyn Sink>) -> Memory {
        let lanes = Lane::ALL.map(|lane| {
            let (sender, receiver) = mpsc::sync_channel(LANE_FRAMES_MAX);
            let sink = Arc::clone(&sink);
            thread::spawn(move || deliver(&receiver, lane, &*sink));
            sender
        });
        let mut state = self.lock();
        state.joinings += 1;
        let joined = state.joinings;
        let member = Member {
            cluster,
            joined,
            since: Instant::now(),
            lanes,
            sink,
            known: BTreeSet::new(),
            strangers: BTreeSet::new(),
            removed: BTreeSet::new(),
        };
        let former = state.members.insert(id, member);
        assert!(former.is_none(), "member {id} has joined this network already");
        drop(state);
        Memory { network: self.clone(), id, joined }
    }

    /// Sets how long later requests wait for their answers. The default is one second.
    pub fn set_call_timeout(&self, timeout: Duration) {
        self.lock().call_timeout = Some(timeout);
    }

    /// Removes a member, as if its process had ended.
    pub fn leave(&self, id: NodeId) {
        self.lock().members.remove(&id);
    }

    /// Reports to the member `to` that `peer` is [down](Sink::peer_down), whether that is true or
    /// not. The report can overtake frames that wait in a lane.
    pub fn report_down(&self, peer: NodeId, to: NodeId) {
        let sink = self.lock().members.get(&to).map(|member| Arc::clone(&member.sink));
        if let Some(sink) = sink {
            sink.peer_down(peer);
        }
    }

    /// Cuts the route from one member to another, in this direction only.
    pub fn cut(&self, from: NodeId, to: NodeId) {
        self.lock().cut.insert((from, to));
    }

    /// Restores all routes and stops losing frames.
    pub fn mend(&self) {
        let mut state = self.lock();
        state.cut.clear();
        state.to_lose.clear();
    }

    /// Loses the next `frames` frames from one member to another. The sender is not told.
    pub fn lose(&self, from: NodeId, to: NodeId, frames: usize) {
        self.lock().to_lose.insert((from, to), frames);
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock()
    }
}

impl Memory {
    fn sink(&self) -> Option<Arc<dyn Sink>> {
        let state = self.network.lock();
        let member = state.members.get(&self.id)?;
        (member.joined == self.joined).then(|| Arc::clone(&member.sink))
    }
}

impl State {
    fn route(&self, from: NodeId, to: NodeId) -> Route {
        let (Some(sender), Some(receiver)) = (self.members.get(&from), self.members.get(&to))
        else {
            return Route::Closed;
        };
        if !(sender.known.contains(&to) || sender.strangers.contains(&to))
            || sender.cluster != receiver.cluster
            || self.cut.contains(&(from, to))
        {
            return Route::Closed;
        }
        if receiver.removed.contains(&from) { Route::Removed } else { Route::Open }
    }

    /// Lets the receiver answer the sender, even if the sender is not among its peers.
    fn introduce(&mut self, from: NodeId, to: NodeId) {
        if let Some(receiver) = self.members.get_mut(&to)
            && !receiver.known.contains(&from)
        {
            receiver.strangers.insert(from);
        }
    }

    fn is_to_lose(&mut self, from: NodeId, to: NodeId) -> bool {
        match self.to_lose.get_mut(&(from, to)) {
            Some(left) if *left > 0 => {
                *left -= 1;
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
            // A lost frame counts as sent, because the sender in a real network does not notice the
            // loss.
            Route::Open if state.is_to_lose(self.id, to) => true,
            Route::Open => {
                state.introduce(self.id, to);
                let lanes = &state.members[&to].lanes;
                lanes[lane as usize].try_send((self.id, frame)).is_ok()
            }
            Route::Closed | Route::Removed => false,
        };
        // The lock is released before the sink is called, because the sink may send another frame.
        drop(state);
        if matches!(route, Route::Removed) {
            sink.removed(to);
        }
        if !sent {
            sink.unreachable(to);
        }
    }

    fn call(&self, to: NodeId, ticket: CallTicket, request: Bytes) {
        let Some(asker) = self.sink() else { return };
        let mut state = self.network.lock();
        if !matches!(state.route(self.id, to), Route::Open) {
            drop(state);
            asker.called(ticket, Err(CallError::Unreachable));
            return;
        }
        state.introduce(self.id, to);
        let asked = Arc::clone(&state.members[&to].sink);
        let timeout = state.call_timeout.unwrap_or(CALL_TIMEOUT);
        drop(state);
        let from = self.id;
        thread::spawn(move || {
            let (give, given) = mpsc::sync_channel(1);
            asked.call(from, request, Box::new(Giving(give)));
            let answer = given.recv_timeout(timeout).map_err(|error| match error {
                RecvTimeoutError::Disconnected => CallError::NoAnswer,
                RecvTimeoutError::Timeout => CallError::TimedOut,
            });
            asker.called(ticket, answer);
        });
    }

    fn send_snapshot(&self, to: NodeId, header: Bytes, source: Box<dyn Source>) {
        let Some(sender) = self.sink() else { return };
        let mut state = self.network.lock();
        let route = (self.id, to);
        if !matches!(state.route(self.id, to), Route::Open) || !state.snapshots.insert(route) {
            drop(state);
            sender.snapshot_sent(to, false);
            return;
        }
        state.introduce(self.id, to);
        let receiver = Arc::clone(&state.members[&to].sink);
        drop(state);
        let network = self.network.clone();
        thread::spawn(move || {
            let mut source = Cuttable { network: &network, route, source };
            let arrived = receiver.snapshot(route.0, header, &mut source).is_ok();
            // This precedes the report, because the sink may send the next snapshot when it gets
            // the report.
            network.lock().snapshots.remove(&route);
            sender.snapshot_sent(to, arrived);
        });
    }

    fn set_peers(&self, peers: &[Peer]) {
        let mut state = self.network.lock();
        let Some(member) = state.members.get_mut(&self.id) else { return };
        let known: BTreeSet<NodeId> = peers.iter().map(|peer| peer.id).collect();
        member.removed.extend(member.known.difference(&known));
        member.strangers.retain(|id| !known.contains(id));
        member.known = known;
    }

    fn set_removed(&self, members: &[NodeId]) {
        let mut state = self.network.lock();
        let Some(member) = state.members.get_mut(&self.id) else { return };
        for id in members {
            member.known.remove(id);
            member.strangers.remove(id);
            member.removed.insert(*id);
        }
    }

    fn connected(&self, peer: NodeId) -> Option<Duration> {
        let state = self.network.lock();
        matches!(state.route(self.id, peer), Route::Open).then(|| {
            let since = state.members[&peer].since.max(state.members[&self.id].since);
            since.elapsed()
        })
    }
}

impl Drop for Memory {
    fn drop(&mut self) {
        let mut state = self.network.lock();
        if state.members.get(&self.id).is_some_and(|member| member.joined == self.joined) {
            state.members.remove(&self.id);
        }
    }
}

struct Giving(SyncSender<Bytes>);

impl Answer for Giving {
    fn give(self: Box<Self>, answer: Bytes) {
        // The caller may have stopped waiting.
        drop(self.0.try_send(answer));
    }
}

/// A source that fails once the route is cut.
struct Cuttable<'a> {
    network: &'a Network,
    route: (NodeId, NodeId),
    source: Box<dyn Source>,
}

impl Source for Cuttable<'_> {
    fn next(&mut self) -> Result<Option<Bytes>, UnreadableSnapshot> {
        if self.network.lock().cut.contains(&self.route) {
            return Err(UnreadableSnapshot("the network is cut".to_string()));
        }
        self.source.next()
    }
}
