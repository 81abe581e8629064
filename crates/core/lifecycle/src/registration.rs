//! Maintains the member list with `--consensus=journal`, in which an external database (the
//! *journal*) stores the log. Each member adds itself after it starts, and the leader removes
//! (*expires*) members that have stopped responding.
//!
//! The list plays no role in committing entries. It only tells members and clients where the
//! members are.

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

/// Another member with this member's peer URL counts as alive if a leader has not expired it for
/// this many election timeouts. That is well beyond the expiry time, even though a round with a
/// ping can take two election timeouts.
const URL_HOLDER_TIMEOUTS: u32 = 3 * EXPIRY_ROUNDS;

/// The settings of a [`MemberRegistration`].
#[derive(Clone, Debug)]
pub struct Config {
    /// This member's entry for the member list.
    pub own: Member,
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
    /// The term and the active peers, if this member is the leader and has applied all earlier
    /// entries.
    pub leading: Option<(Term, Vec<NodeId>)>,
    /// The journal head from the member's last call to the journal.
    pub head: Option<Head>,
}

impl RegistrationObservation {
    /// Computes the `leading` field from the consensus status.
    #[must_use]
    pub fn leading(status: &consensus::Status) -> Option<(Term, Vec<NodeId>)> {
        let active = status.peers.iter().filter(|peer| peer.active).map(|peer| peer.id);
        (status.leader == Some(status.id)).then(|| (status.term, active.collect()))
    }
}

/// The state machine that registers the local member, and then expires inactive members while it is
/// the leader.
#[derive(Debug)]
pub struct MemberRegistration {
    config: Config,
    steps: VecDeque<Effect>,
    is_registered: bool,
    /// Another member that had one of this member's peer URLs at the last observation.
    url_holder: Option<Member>,
    /// The time and the journal head at the last observation.
    previous: Option<(Time, Head)>,
    /// How long `url_holder` has stayed in the list, under a leader that this member cannot reach.
    holder_alive_for: Duration,
    /// The old members whose peer URLs this member has taken over.
    replaced: Vec<NodeId>,
    /// The term in which this member was the leader in the last round.
    term: Option<Term>,
    /// The number of rounds for which each member has been inactive. Counting rounds instead of
    /// time ensures that a pause of the leader's own process expires no member.
    silent_rounds: BTreeMap<NodeId, u32>,
    /// The members that this round has yet to remove.
    expired: Vec<NodeId>,
}

impl MemberRegistration {
    /// Creates the state machine for a member that has just started.
    #[must_use]
    pub fn new(config: Config) -> Self {
        Self {
            config,
            steps: VecDeque::new(),
            is_registered: false,
            url_holder: None,
            previous: None,
            holder_alive_for: Duration::ZERO,
            replaced: Vec::new(),
            term: None,
            silent_rounds: BTreeMap::new(),
            expired: Vec::new(),
        }
    }

    /// Takes the result of the last effect, and returns the next effect.
    pub fn next(&mut self, event: Event) -> Effect {
        match event {
            Event::Done => {}
            Event::Observed(obs) if self.is_registered => self.steps = self.expire(&obs).into(),
            Event::Observed(obs) => self.steps = self.register(&obs).into(),
            Event::Responded(id) if self.is_registered => {
                // The peer is alive, but cannot connect to this leader. Its response has arrived
                // only because it used the connection that this member opened.
                let urls = &self.config.own.peer_urls;
                warn!("peer-urls" = ?urls, "no member reaches this leader's peer URL");
                return Effect::Transfer(id);
            }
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
            Event::Changed(_) => self.steps.clear(),
        }
        self.steps.pop_front().unwrap_or(Effect::Observe)
    }

    fn node(&self) -> NodeId {
        NodeId(self.config.own.id)
    }

    fn register(&mut self, obs: &RegistrationObservation) -> Vec<Effect> {
        let (node, own) = (self.node(), &self.config.own);
        if obs.members.current.contains_key(&node) || obs.members.removed.contains(&node) {
            let urls = &own.peer_urls;
            info!("local-member-id" = %node, "peer-urls" = ?urls, "registered local member");
            self.is_registered = true;
            return self.replaced.iter().map(|id| removal(*id)).collect();
        }
        let shares_url =
            |other: &&Member| other.peer_urls.iter().any(|url| own.peer_urls.contains(url));
        self.url_holder = obs.members.current.values().find(shares_url).cloned();
        if self.is_holder_alive(obs) {
            return vec![self.stop_for_taken_url()];
        }
        let url_holder = self.url_holder.as_ref().map(|url_holder| NodeId(url_holder.id));
        let mut steps: Vec<Effect> = url_holder.map(Effect::Ping).into_iter().collect();
        if !obs.has_leader {
            steps.push(Effect::AwaitLeader);
            return steps;
        }
        // The last member cannot be removed, so first clear the old member's URLs, and remove it
        // after this one has registered.
        let change = match url_holder.filter(|_| !injected_bug!(FormerMemberKeepsUrl)) {
            Some(id) => {
                if !self.replaced.contains(&id) {
                    self.replaced.push(id);
                }
                MemberChange::Update { id, peer_urls: Vec::new() }
            }
            None => MemberChange::Add(self.config.own.clone()),
        };
        steps.extend([Effect::Propose(change), Effect::Pause(self.config.heartbeat)]);
        steps
    }

    /// Returns whether the member that has this member's peer URL has outlived its expiry, while a
    /// leader is visible only in the journal. That happens if the URL leads to different processes
    /// on different machines, as `localhost` does. This member can then ping neither that member
    /// nor the leader.
    fn is_holder_alive(&mut self, obs: &RegistrationObservation) -> bool {
        let previous = mem::replace(&mut self.previous, obs.head.map(|head| (obs.now, head)));
        let timeout = self.config.election_timeout;
        match (previous, obs.head) {
            (Some((then, previous)), Some(head))
                if self.url_holder.is_some() && previous.term == head.term && !obs.has_leader =>
            {
                if head.beat > previous.beat && obs.applied >= previous.commit {
                    // Cap the increment, so that a pause of this process does not count.
                    self.holder_alive_for += obs.now.since(then).min(2 * timeout);
                }
            }
            _ => self.holder_alive_for = Duration::ZERO,
        }
        self.holder_alive_for >= timeout * URL_HOLDER_TIMEOUTS
    }

    fn stop_for_taken_url(&self) -> Effect {
        let url_holder =
            self.url_holder.as_ref().expect("only a member with the same URL is asked");
        let (holder, urls) = (NodeId(url_holder.id), url_holder.peer_urls.join(","));
        Effect::Stop(StopReason::PeerUrlTaken { holder, urls })
    }

    fn expire(&mut self, obs: &RegistrationObservation) -> Vec<Effect> {
        let (node, pause) = (self.node(), Effect::Pause(self.config.election_timeout));
        // An installed checkpoint can contain this member's removal, although the member never
        // applied that entry.
        if obs.members.removed.contains(&node) {
            return vec![Effect::Stop(StopReason::Removed)];
        }
        let previous = mem::replace(&mut self.term, obs.leading.as_ref().map(|(term, _)| *term));
        let Some((_, active)) = obs.leading.as_ref().filter(|_| self.term == previous) else {
            (self.silent_rounds, self.expired) = Default::default();
            return vec![pause];
        };
        let mut steps = Vec::new();
        if self.expired.is_empty() {
            let is_silent = |id: &&NodeId| {
                **id != node && (!active.contains(id) || injected_bug!(HeardMemberExpires))
            };
            let rounds = |id: &NodeId| (*id, self.silent_rounds.get(id).unwrap_or(&0) + 1);
            self.silent_rounds = obs.members.current.keys().filter(is_silent).map(rounds).collect();
            if self.silent_for(SELF_CHECK_ROUNDS).len() + 1 == obs.members.current.len() {
                // Ping one member per round in rotation, so that the length of a round does not
                // grow with their number.
                let slot = self.silent_rounds.values().min().map_or(0, |rounds| *rounds as usize);
                steps
                    .extend(self.silent_rounds.keys().cycle().nth(slot).copied().map(Effect::Ping));
            }
            self.expired = self.silent_for(self.config.expiry_rounds);
            if !self.expired.is_empty() {
                // Observe again before each removal, to confirm that this member is still the
                // leader.
                return steps;
            }
        }
        steps.extend(
            self.expired
                .pop()
                .filter(|id| !active.contains(id) || injected_bug!(HeardMemberExpires))
                .map(removal),
        );
        steps.extend(self.expired.is_empty().then_some(pause));
        steps
    }

    fn silent_for(&self, rounds_min: u32) -> Vec<NodeId> {
        let silent = self.silent_rounds.iter().filter(|(_, rounds)| **rounds >= rounds_min);
        silent.map(|(id, _)| *id).collect()
    }
}

fn removal(id: NodeId) -> Effect {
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
            leading: Some((Term(2), Vec::new())),
            head: None,
        };
        let second = Duration::from_secs(1);
        let mut registration = MemberRegistration::new(Config {
            own: member(1),
            heartbeat: second,
            election_timeout: second,
            expiry_rounds: EXPIRY_ROUNDS,
        });
        let (mut timeouts, mut pinged, mut event) = (0, BTreeSet::new(), Event::Done);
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
            assert!(timeouts < URL_HOLDER_TIMEOUTS, "no member has expired");
        }
        assert_eq!(pinged.len(), 5);
    }
}
