//! The list of members of a cluster with a journal. A member adds itself after its start, and
//! removes itself when it stops. The leader removes members that are gone.
//!
//! The list decides nothing about entries. It tells members and clients where the members are.

use std::collections::BTreeMap;
use std::mem;
use std::sync::Arc;

use consensus::PeerStatus;
use journal::Head;
use state::{Member, MemberChange, Members};
use tokio::time::{sleep, timeout};
use tracing::{debug, info, warn};
use units::NodeId;

use super::Requests;
use super::handover::Handover;
use crate::config::Config;
use crate::error::{Error, StopReason, TimeoutCause};
use crate::latest::{JournalHealth, Latest};
use crate::peers::Peers;
use crate::shutdown::Shutdown;

/// The leader removes a member that it has not heard for this many election timeouts. A short pause
/// of a process does not cost it its ID, and a gone one does not delay an upgrade for long.
const EXPIRY_TIMEOUTS: u32 = 10;

/// A leader that has heard no member for this many election timeouts suspects its own peer URL.
const DEAF_TIMEOUTS: u32 = 2;

/// A member with this member's peer URL is running if another leader has kept it for this many
/// election timeouts. That is well after its expiry.
const TWIN_TIMEOUTS: u32 = 2 * EXPIRY_TIMEOUTS;

/// Keeps the list of members current.
pub(crate) struct Registration {
    pub(crate) peer_urls: Vec<String>,
    pub(crate) config: Arc<Config>,
    pub(crate) handover: Handover,
    pub(crate) health: Arc<JournalHealth>,
    pub(crate) latest: Arc<Latest>,
    pub(crate) peers: Arc<Peers>,
    pub(crate) requests: Arc<Requests>,
    pub(crate) shutdown: Arc<Shutdown>,
}

impl Registration {
    /// Registers this member, and then expires others whenever it leads. Must be ended when the
    /// member stops.
    pub(crate) async fn run(self: Arc<Self>) {
        let registered = tokio::select! {
            registered = self.register() => registered,
            twin = self.lasting_twin() => Err(twin),
        };
        match registered {
            Ok(()) => self.expire().await,
            Err(twin) => self.shutdown.stop(StopReason::Unfit(format!(
                "the running member {} already advertises the peer URL {}; give each member its \
                 own --initial-advertise-peer-urls",
                NodeId(twin.id),
                twin.peer_urls.join(",")
            ))),
        }
    }

    /// Removes this member from the list, unless it is the last one. This takes at most an election
    /// timeout. If it fails, the member expires.
    pub(crate) async fn leave(&self) {
        let (id, members) = (self.latest.identity.node, self.members());
        let is_needed = members.current.contains_key(&id) && members.current.len() > 1;
        if !is_needed || !self.has_leader() || self.shutdown.has_stopped() {
            return;
        }
        tokio::select! {
            left = self.change(MemberChange::Remove { id }) => if let Err(error) = left {
                warn!("error" = %error, "failed to unregister local member; it will expire");
            },
            // The leader may close its connections before this member has received the entry.
            () = self.shutdown.left.notified() => {}
        }
    }

    /// Adds this member. Fails with a running member that has one of its peer URLs.
    async fn register(&self) -> Result<(), Member> {
        let (node, mut replaced) = (self.latest.identity.node, Vec::new());
        loop {
            let members = self.members();
            if members.current.contains_key(&node) || members.removed.contains(&node) {
                break;
            }
            let twin = self.twin(&members);
            if let Some(twin) = twin
                && self.answers(NodeId(twin.id)).await
            {
                return Err(twin.clone());
            }
            if !self.has_leader() {
                let led = self.latest.until_leading(|seen| seen.leadership.leader.is_some());
                // The state can change meanwhile, so the loop begins again in any case.
                _ = timeout(self.config.consensus.election_timeout, led).await;
                continue;
            }
            // The last member cannot be removed, so a former one first loses only its URLs.
            let change = match twin.map(|twin| NodeId(twin.id)) {
                Some(id) => {
                    if !replaced.contains(&id) {
                        replaced.push(id);
                    }
                    MemberChange::Update { id, peer_urls: Vec::new() }
                }
                None => MemberChange::Add(self.own()),
            };
            if let Err(error) = self.change(change).await {
                debug!("error" = %error, "failed to register local member; retrying");
                sleep(self.config.consensus.heartbeat).await;
            }
        }
        info!("local-member-id" = %node, "peer-urls" = ?self.peer_urls, "registered local member");
        for id in replaced {
            self.remove(id, "this member has its peer URL").await;
        }
        Ok(())
    }

    /// Waits until a member with one of this member's peer URLs has outlasted its expiry, while
    /// only the journal shows a leader. Such a URL leads to different processes on different
    /// machines, like one with `localhost`, so this member can ask neither that one nor the leader.
    async fn lasting_twin(&self) -> Member {
        let (mut former, mut timeouts): (Option<Head>, u32) = (None, 0);
        loop {
            sleep(self.config.consensus.election_timeout).await;
            let (head, members) = (self.health.head(), self.members());
            let applied = self.latest.peek(|state| state.applied.index);
            match (self.twin(&members), former, head) {
                (Some(twin), Some(former), Some(head))
                    if former.term == head.term && !self.has_leader() =>
                {
                    timeouts += u32::from(head.beat > former.beat && applied >= former.commit);
                    if timeouts == TWIN_TIMEOUTS {
                        return twin.clone();
                    }
                }
                _ => timeouts = 0,
            }
            former = head;
        }
    }

    /// Removes the members that this leader does not hear. Rounds are counted instead of time, so a
    /// pause of the leader's own process expires no member.
    async fn expire(&self) {
        let node = self.latest.identity.node;
        let (mut term, mut silences) = (None, BTreeMap::<NodeId, u32>::new());
        // An installed checkpoint can show the removal of this member without its entry.
        while !self.members().removed.contains(&node) {
            sleep(self.config.consensus.election_timeout).await;
            let leading = self.latest.leading();
            let former = mem::replace(&mut term, leading.ready.then_some(leading.leadership.term));
            if term.is_none() || term != former {
                silences.clear();
                continue;
            }
            let Ok(status) = self.requests.status().await else { continue };
            let rounds = |id: NodeId| (id, silences.get(&id).unwrap_or(&0) + 1);
            silences = self.unheard(&status.consensus.peers).into_iter().map(rounds).collect();
            let deaf = silences.values().filter(|rounds| **rounds >= DEAF_TIMEOUTS).count();
            if deaf + 1 == self.members().current.len() {
                self.hand_over(silences.keys().copied().collect()).await;
            }
            for (id, rounds) in &silences {
                if *rounds >= EXPIRY_TIMEOUTS && self.latest.leads() {
                    self.remove(*id, "it has not answered the leader").await;
                }
            }
        }
        self.shutdown.stop_removed();
    }

    /// Hands leadership to one of these members, if it answers a call. The answer takes this
    /// member's own connection, so it arrives although this member's peer URL does not work.
    async fn hand_over(&self, unheard: Vec<NodeId>) {
        for id in unheard {
            if self.answers(id).await {
                warn!("peer-urls" = ?self.peer_urls, "no member reaches this leader's peer URL");
                // This member cannot hear the new leader, so even a success times out.
                _ = timeout(self.config.consensus.election_timeout, self.handover.transfer(id))
                    .await;
                return;
            }
        }
    }

    /// The other members that this leader has not heard for an election timeout.
    fn unheard(&self, peers: &[PeerStatus]) -> Vec<NodeId> {
        let is_heard = |id: NodeId| {
            id == self.latest.identity.node || peers.iter().any(|peer| peer.id == id && peer.active)
        };
        self.members().current.keys().copied().filter(|id| !is_heard(*id)).collect()
    }

    /// Removes another member. If this fails, the leader tries again.
    async fn remove(&self, id: NodeId, reason: &str) {
        match self.change(MemberChange::Remove { id }).await {
            Ok(()) => info!("removed-remote-peer-id" = %id, "reason" = reason, "expired a member"),
            Err(error) => {
                debug!("remote-peer-id" = %id, "error" = %error, "failed to expire a member");
            }
        }
    }

    /// Proposes a change. All of them may be repeated, so none waits as long as a request.
    async fn change(&self, change: MemberChange) -> Result<(), Error> {
        let patience = self.config.consensus.election_timeout;
        let changed = timeout(patience, self.requests.change(&change)).await;
        changed.unwrap_or(Err(Error::TimedOut(TimeoutCause::Unknown))).map(drop)
    }

    async fn answers(&self, id: NodeId) -> bool {
        let asked = timeout(self.config.consensus.election_timeout, self.peers.version_of(id));
        matches!(asked.await, Ok(Some(_)))
    }

    /// Another member that has one of this member's peer URLs.
    fn twin<'a>(&self, members: &'a Members) -> Option<&'a Member> {
        members.current.values().find(|member| {
            NodeId(member.id) != self.latest.identity.node
                && member.peer_urls.iter().any(|url| self.peer_urls.contains(url))
        })
    }

    fn own(&self) -> Member {
        Member {
            id: self.latest.identity.node.0,
            peer_urls: self.peer_urls.clone(),
            is_learner: false,
            name: self.config.name.clone(),
            client_urls: self.config.client_urls.clone(),
        }
    }

    fn members(&self) -> Arc<Members> {
        self.latest.peek(|state| Arc::clone(&state.members))
    }

    fn has_leader(&self) -> bool {
        self.latest.leading().leadership.leader.is_some()
    }
}
