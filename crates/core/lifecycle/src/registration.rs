//! The list of members of a cluster with a journal. A member adds itself after its start, and the
//! leader removes members that are gone.
//!
//! The list decides nothing about entries. It tells members and clients where the members are.

use alloc::collections::{BTreeMap, VecDeque};
use alloc::sync::Arc;
use alloc::vec;
use alloc::vec::Vec;
use core::mem;
use core::time::Duration;

use journal::Head;
use state::{Member, MemberChange, Members};
use tracing::{info, warn};
use units::{Index, NodeId, Term, Time, planted};

use crate::stop::StopReason;

/// The leader removes a member that it has not heard for this many election timeouts. A short pause
/// of a process does not cost it its ID, and a gone one does not delay an upgrade for long.
pub const EXPIRY_ROUNDS: u32 = 10;

/// A leader that has heard no member for this many election timeouts suspects its own peer URL.
const SELF_CHECK_ROUNDS: u32 = 2;

/// A member with this member's peer URL is running if another leader has kept it for this many
/// election timeouts. That is well after its expiry, although a round with a question can take two.
const URL_HOLDER_TIMEOUTS: u32 = 3 * EXPIRY_ROUNDS;

/// The settings of a [`MemberRegistration`].
#[derive(Clone, Debug)]
pub struct Config {
    /// This member, as the list must show it.
    pub own: Member,
    /// The pause after a change that has failed.
    pub heartbeat: Duration,
    /// The length of a round. No effect may take longer.
    pub election_timeout: Duration,
    /// See [`EXPIRY_ROUNDS`].
    pub expiry_rounds: u32,
}

/// What the owner must do next. [`Event::Done`] follows, unless a variant names another event.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Effect {
    /// Report what the member knows: [`Event::Observed`].
    Observe,
    /// Wait for this time.
    Pause(Duration),
    /// Wait until the member knows a leader.
    AwaitLeader,
    /// Send any question to this member: [`Event::Responded`] if it answers.
    Ping(NodeId),
    /// Propose this change: [`Event::Changed`] if it is applied.
    Propose(MemberChange),
    /// Transfer the leadership to this member.
    Transfer(NodeId),
    /// Stop the member. No event follows.
    Stop(StopReason),
}

/// The result of an [`Effect`].
#[derive(Clone, Debug)]
pub enum Event {
    /// The effect has no other result.
    Done,
    /// What the member knows.
    Observed(RegistrationObservation),
    /// This member has answered.
    Responded(NodeId),
    /// This change was applied.
    Changed(MemberChange),
}

/// What a member with a journal knows.
#[derive(Clone, Debug)]
pub struct RegistrationObservation {
    /// The time of its clock.
    pub now: Time,
    /// The members in its applied state.
    pub members: Arc<Members>,
    /// The index of that state.
    pub applied: Index,
    /// Whether it knows a leader.
    pub has_leader: bool,
    /// If it leads and has applied all earlier entries: its term, and the peers that it hears.
    pub leading: Option<(Term, Vec<NodeId>)>,
    /// The head that its last call to the journal has returned.
    pub head: Option<Head>,
}

impl RegistrationObservation {
    /// The value of the field `leading` for this status.
    #[must_use]
    pub fn leading(status: &consensus::Status) -> Option<(Term, Vec<NodeId>)> {
        let active = status.peers.iter().filter(|peer| peer.active).map(|peer| peer.id);
        (status.leader == Some(status.id)).then(|| (status.term, active.collect()))
    }
}

/// Registers a member, and then expires others whenever it leads.
#[derive(Debug)]
pub struct MemberRegistration {
    config: Config,
    steps: VecDeque<Effect>,
    is_registered: bool,
    /// The member that had one of this member's peer URLs at the last observation.
    url_holder: Option<Member>,
    /// The time and the head at that observation.
    previous: Option<(Time, Head)>,
    /// For how long a leader that this member does not hear has kept that member.
    holder_alive_for: Duration,
    /// The former members whose peer URLs this one has taken.
    replaced: Vec<NodeId>,
    /// The term that this member led in the last round.
    term: Option<Term>,
    /// For how many rounds it has not heard each member. Rounds are counted instead of time, so a
    /// pause of the leader's own process expires no member.
    silent_rounds: BTreeMap<NodeId, u32>,
    /// The members that this round has yet to remove.
    expired: Vec<NodeId>,
}

impl MemberRegistration {
    /// The machine of a member that has just started.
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
                // The answer takes this member's own connection, so it arrives although this
                // member's peer URL does not work.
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
            // The pause is only for a change that has failed.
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
        // The last member cannot be removed, so a former one first loses only its URLs.
        let change = match url_holder.filter(|_| !planted!(FormerMemberKeepsUrl)) {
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

    /// Whether the member with this member's peer URL has outlasted its expiry, while only the
    /// journal shows a leader. Such a URL leads to different processes on different machines, like
    /// one with `localhost`, so this member can ask neither that one nor the leader.
    fn is_holder_alive(&mut self, obs: &RegistrationObservation) -> bool {
        let previous = mem::replace(&mut self.previous, obs.head.map(|head| (obs.now, head)));
        let timeout = self.config.election_timeout;
        match (previous, obs.head) {
            (Some((then, previous)), Some(head))
                if self.url_holder.is_some() && previous.term == head.term && !obs.has_leader =>
            {
                if head.beat > previous.beat && obs.applied >= previous.commit {
                    // A pause of this process does not count.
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
        // An installed checkpoint can show the removal of this member without its entry.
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
                **id != node && (!active.contains(id) || planted!(HeardMemberExpires))
            };
            let rounds = |id: &NodeId| (*id, self.silent_rounds.get(id).unwrap_or(&0) + 1);
            self.silent_rounds = obs.members.current.keys().filter(is_silent).map(rounds).collect();
            if self.silent_for(SELF_CHECK_ROUNDS).len() + 1 == obs.members.current.len() {
                // They take turns, so that a round does not grow with their number.
                let slot = self.silent_rounds.values().min().map_or(0, |rounds| *rounds as usize);
                steps
                    .extend(self.silent_rounds.keys().cycle().nth(slot).copied().map(Effect::Ping));
            }
            self.expired = self.silent_for(self.config.expiry_rounds);
            if !self.expired.is_empty() {
                // A removal follows only an observation that shows this member as the leader.
                return steps;
            }
        }
        steps.extend(
            self.expired
                .pop()
                .filter(|id| !active.contains(id) || planted!(HeardMemberExpires))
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
