//! Maintains the member list with `--consensus=journal`. Each member adds itself after it starts,
//! and the leader removes (*expires*) members that have stopped responding.
//!
//! The list plays no role in committing entries. It only tells members and clients where the
//! members are.
//!
//! A member gets a new ID at each start, so the list may still contain an entry with its peer URL:
//! the *URL holder*. That is normally the member's own previous process, and the member replaces
//! it. If the URL holder turns out to be alive, the member stops instead.

use alloc::collections::{BTreeMap, VecDeque};
use alloc::sync::Arc;
use alloc::vec;
use alloc::vec::Vec;
use core::mem;
use core::time::Duration;

use journal::Head;
use state::{Member, MemberChange, Members};
use tracing::{info, warn};
use units::{Index, NodeId, Term, Time, injected_bug};

use crate::stop::StopReason;

/// The leader removes a member that has been inactive for this many election timeouts. That is long
/// enough that a short process pause does not cost a member its ID, and short enough that a dead
/// member does not delay an upgrade for long.
pub const EXPIRY_ROUNDS: u32 = 10;

/// If all peers have been inactive for this many election timeouts, the leader suspects that its
/// own peer URL is unreachable.
const SELF_CHECK_ROUNDS: u32 = 2;

/// A URL holder that this member cannot reach counts as alive if the leader has not expired it for
/// this many election timeouts. This is well beyond the expiry time, even if every round includes a
/// ping and so takes two election timeouts.
const URL_HOLDER_ALIVE_TIMEOUTS: u32 = 3 * EXPIRY_ROUNDS;

/// The settings of a [`MemberRegistration`].
#[derive(Clone, Debug)]
pub struct Config {
    /// This member's entry for the member list.
    pub local_member: Member,
    /// The delay before a failed membership change is retried.
    pub heartbeat: Duration,
    /// The length of a round. No effect may take longer.
    pub election_timeout: Duration,
    /// The number of rounds after which an inactive member is removed. See [`EXPIRY_ROUNDS`].
    pub expiry_rounds: u32,
}

/// The action that the caller must perform next. It then reports [`Event::Done`], unless the
/// variant names another event.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Effect {
    /// Report the member's current state with [`Event::Observed`].
    Observe,
    /// Sleep for this duration.
    Pause(Duration),
    /// Wait until the member knows a leader.
    AwaitLeader,
    /// Send any peer RPC to this member, and report [`Event::Responded`] if it responds.
    Ping(NodeId),
    /// Propose this membership change, and report [`Event::Changed`] if it is applied.
    Propose(MemberChange),
    /// Transfer leadership to this member.
    Transfer(NodeId),
    /// Stop the member. No event follows.
    Stop(StopReason),
}

/// The result of an [`Effect`].
#[derive(Clone, Debug)]
pub enum Event {
    /// The effect has completed, and has no result.
    Done,
    /// The member's current state.
    Observed(RegistrationObservation),
    /// This member has responded to a ping.
    Responded(NodeId),
    /// This membership change was applied.
    Changed(MemberChange),
}

/// The state of a member, as far as it matters for registration.
#[derive(Clone, Debug)]
pub struct RegistrationObservation {
    /// The current time.
    pub now: Time,
    /// The membership in the applied state.
    pub members: Arc<Members>,
    /// The applied index.
    pub applied: Index,
    /// Whether the member knows a leader.
    pub has_leader: bool,
    /// The term and the active peers, if this member is the leader and has applied all entries of
    /// earlier terms.
    pub leadership: Option<(Term, Vec<NodeId>)>,
    /// The journal's head, as of the member's last journal call.
    pub head: Option<Head>,
}

impl RegistrationObservation {
    /// Computes the `leadership` field from the consensus status.
    #[must_use]
    pub fn leadership(status: &consensus::Status) -> Option<(Term, Vec<NodeId>)> {
        let active = status.peers.iter().filter(|peer| peer.active).map(|peer| peer.id);
        (status.leader == Some(status.id)).then(|| (status.term, active.collect()))
    }
}

/// The state machine that registers the local member, and then expires inactive members while it is
/// the leader.
#[derive(Debug)]
pub struct MemberRegistration {
    config: Config,
    queued_effects: VecDeque<Effect>,
    is_registered: bool,
    /// Another member that had one of this member's peer URLs at the last observation.
    url_holder: Option<Member>,
    /// The time and the journal head at the last observation.
    last_observed_head: Option<(Time, Head)>,
    /// How long `url_holder` has stayed in the list while a leader was writing to the journal, but
    /// was unreachable for this member.
    holder_alive_for: Duration,
    /// The old members whose peer URLs this member has taken over.
    replaced: Vec<NodeId>,
    /// The term in which this member was the leader in the last round.
    leader_term: Option<Term>,
    /// The number of rounds for which each member has been inactive. Counting rounds instead of
    /// time ensures that a pause of the leader's own process expires no member.
    inactive_rounds: BTreeMap<NodeId, u32>,
    /// The expired members that are still to be removed in this round.
    expired: Vec<NodeId>,
}

impl MemberRegistration {
    /// Creates the state machine for a member that has just started.
    #[must_use]
    pub fn new(config: Config) -> Self {
        Self {
            config,
            queued_effects: VecDeque::new(),
            is_registered: false,
            url_holder: None,
            last_observed_head: None,
            holder_alive_for: Duration::ZERO,
            replaced: Vec::new(),
            leader_term: None,
            inactive_rounds: BTreeMap::new(),
            expired: Vec::new(),
        }
    }

    /// Takes the result of the last effect, and returns the next effect.
    pub fn next(&mut self, event: Event) -> Effect {
        match event {
            Event::Done => {}
            Event::Observed(obs) if self.is_registered => {
                self.queued_effects = self.expire_inactive_members(&obs).into()
            }
            Event::Observed(obs) => self.queued_effects = self.register(&obs).into(),
            Event::Responded(id) if self.is_registered => {
                // The peer is alive, but cannot connect to this leader's peer URL. Its response
                // arrived only because it used the connection that this member opened.
                let urls = &self.config.local_member.peer_urls;
                warn!("peer-urls" = ?urls, "no member reaches this leader's peer URL");
                return Effect::Transfer(id);
            }
            // Before registration, only the URL holder is pinged. It is alive.
            Event::Responded(_) => return self.stop_for_taken_url(),
            Event::Changed(MemberChange::Remove { id }) => {
                let reason = if self.replaced.contains(&id) {
                    "this member has its peer URL"
                } else {
                    "it has not answered the leader"
                };
                info!("removed-remote-peer-id" = %id, "reason" = reason, "expired a member");
            }
            // Drop the queued pause, which is only needed after a failed change.
            Event::Changed(_) => self.queued_effects.clear(),
        }
        self.queued_effects.pop_front().unwrap_or(Effect::Observe)
    }

    fn local_id(&self) -> NodeId {
        NodeId(self.config.local_member.id)
    }

    fn register(&mut self, obs: &RegistrationObservation) -> Vec<Effect> {
        let local_id = self.local_id();
        let local_member = &self.config.local_member;
        if obs.members.current.contains_key(&local_id) || obs.members.removed.contains(&local_id) {
            let urls = &local_member.peer_urls;
            info!("local-member-id" = %local_id, "peer-urls" = ?urls, "registered local member");
            self.is_registered = true;
            return self.replaced.iter().map(|id| propose_removal(*id)).collect();
        }
        let shares_url = |other: &&Member| {
            other.peer_urls.iter().any(|url| local_member.peer_urls.contains(url))
        };
        self.url_holder = obs.members.current.values().find(shares_url).cloned();
        if self.is_holder_alive(obs) {
            return vec![self.stop_for_taken_url()];
        }
        let url_holder = self.url_holder.as_ref().map(|url_holder| NodeId(url_holder.id));
        let mut effects: Vec<Effect> = url_holder.map(Effect::Ping).into_iter().collect();
        if !obs.has_leader {
            effects.push(Effect::AwaitLeader);
            return effects;
        }
        // The last member in the list cannot be removed. So first clear the URL holder's URLs, and
        // remove it only after this member has registered.
        let change = match url_holder.filter(|_| !injected_bug!(FormerMemberKeepsUrl)) {
            Some(id) => {
                if !self.replaced.contains(&id) {
                    self.replaced.push(id);
                }
                MemberChange::Update { id, peer_urls: Vec::new() }
            }
            None => MemberChange::Add(self.config.local_member.clone()),
        };
        effects.extend([Effect::Propose(change), Effect::Pause(self.config.heartbeat)]);
        effects
    }

    /// Returns whether the URL holder must be alive, although this member cannot ping it.
    ///
    /// This is needed if a peer URL leads to different processes on different machines, as
    /// `localhost` does. This member then reaches neither the URL holder nor the leader. But it can
    /// see the leader's writes in the journal, and that leader would have expired a dead URL
    /// holder.
    fn is_holder_alive(&mut self, obs: &RegistrationObservation) -> bool {
        let previous =
            mem::replace(&mut self.last_observed_head, obs.head.map(|head| (obs.now, head)));
        let timeout = self.config.election_timeout;
        match (previous, obs.head) {
            (Some((observed_at, previous)), Some(head))
                if self.url_holder.is_some() && previous.term == head.term && !obs.has_leader =>
            {
                // Count the time only if the leader has written (`beat` is its write counter), and
                // this member's list is up to date.
                if head.beat > previous.beat && obs.applied >= previous.commit {
                    // Cap the increment, so that a pause of this process does not count.
                    self.holder_alive_for += obs.now.since(observed_at).min(2 * timeout);
                }
            }
            _ => self.holder_alive_for = Duration::ZERO,
        }
        self.holder_alive_for >= timeout * URL_HOLDER_ALIVE_TIMEOUTS
    }

    fn stop_for_taken_url(&self) -> Effect {
        let url_holder =
            self.url_holder.as_ref().expect("the member stops only if a URL holder exists");
        let holder = NodeId(url_holder.id);
        let urls = url_holder.peer_urls.join(",");
        Effect::Stop(StopReason::PeerUrlTaken { holder, urls })
    }

    fn expire_inactive_members(&mut self, obs: &RegistrationObservation) -> Vec<Effect> {
        let local_id = self.local_id();
        let pause = Effect::Pause(self.config.election_timeout);
        // This member may have caught up from a checkpoint that contains its removal, without ever
        // applying the entry that removed it.
        if obs.members.removed.contains(&local_id) {
            return vec![Effect::Stop(StopReason::Removed)];
        }
        let previous_term =
            mem::replace(&mut self.leader_term, obs.leadership.as_ref().map(|(term, _)| *term));
        let Some((_, active)) =
            obs.leadership.as_ref().filter(|_| self.leader_term == previous_term)
        else {
            (self.inactive_rounds, self.expired) = Default::default();
            return vec![pause];
        };
        let mut effects = Vec::new();
        if self.expired.is_empty() {
            let is_inactive = |id: &&NodeId| {
                **id != local_id && (!active.contains(id) || injected_bug!(HeardMemberExpires))
            };
            let rounds = |id: &NodeId| (*id, self.inactive_rounds.get(id).unwrap_or(&0) + 1);
            self.inactive_rounds =
                obs.members.current.keys().filter(is_inactive).map(rounds).collect();
            if self.members_inactive_for(SELF_CHECK_ROUNDS).len() + 1 == obs.members.current.len() {
                // All peers are inactive, so check whether this leader's own URL is the problem.
                // Ping one member per round in rotation, so that a round does not get longer with
                // more members.
                let slot = self.inactive_rounds.values().min().map_or(0, |rounds| *rounds as usize);
                effects.extend(
                    self.inactive_rounds.keys().cycle().nth(slot).copied().map(Effect::Ping),
                );
            }
            self.expired = self.members_inactive_for(self.config.expiry_rounds);
            if !self.expired.is_empty() {
                // Observe again before each removal, to confirm that this member is still the
                // leader.
                return effects;
            }
        }
        effects.extend(
            self.expired
                .pop()
                .filter(|id| !active.contains(id) || injected_bug!(HeardMemberExpires))
                .map(propose_removal),
        );
        effects.extend(self.expired.is_empty().then_some(pause));
        effects
    }

    fn members_inactive_for(&self, rounds_min: u32) -> Vec<NodeId> {
        let inactive = self.inactive_rounds.iter().filter(|(_, rounds)| **rounds >= rounds_min);
        inactive.map(|(id, _)| *id).collect()
    }
}

fn propose_removal(id: NodeId) -> Effect {
    Effect::Propose(MemberChange::Remove { id })
}

#[cfg(test)]
mod tests {
    use alloc::collections::BTreeSet;

    use super::*;

    #[test]
    fn many_unresponsive_members_expire_before_their_replacements_give_up() {
        let member = |id| Member {
            id,
            peer_urls: vec![],
            is_learner: false,
            name: "".into(),
            client_urls: vec![],
        };
        let mut members = Members::default();
        members.current.extend((1..=6).map(|id| (NodeId(id), member(id))));
        let obs = RegistrationObservation {
            now: Time::ZERO,
            members: Arc::new(members),
            applied: Index(9),
            has_leader: true,
            leadership: Some((Term(2), Vec::new())),
            head: None,
        };
        let second = Duration::from_secs(1);
        let mut registration = MemberRegistration::new(Config {
            local_member: member(1),
            heartbeat: second,
            election_timeout: second,
            expiry_rounds: EXPIRY_ROUNDS,
        });
        let mut timeouts = 0;
        let mut pinged = BTreeSet::new();
        let mut event = Event::Done;
        loop {
            match registration.next(mem::replace(&mut event, Event::Done)) {
                Effect::Observe => event = Event::Observed(obs.clone()),
                Effect::Propose(_) => break,
                Effect::Ping(id) => {
                    pinged.insert(id);
                    timeouts += 1;
                }
                _ => timeouts += 1,
            }
            assert!(timeouts < URL_HOLDER_ALIVE_TIMEOUTS, "a member must expire in time");
        }
        assert_eq!(pinged.len(), 5);
    }
}
