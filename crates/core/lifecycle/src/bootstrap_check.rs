//! Notices that a running member has started in a wrong way.
//!
//! A start decides with the answers that it has. Members that were down then can show more:
//!
//! - A member has only the entries of a founder, and a peer knows that it has run before. Its
//!   directory was emptied, so it stops.
//! - Of the member and a peer, one was restored and the other began empty. Their logs match, so
//!   Raft would never copy the data. An empty member stops, and a restored one ignores that peer.
//! - A new cluster has no version yet, and a founder runs etcd. The member opens the cluster.
//! - An open cluster has no leader, and a majority has left etcd for a closed cluster. The member
//!   stops, and is repaired.
//!
//! An emptied member looks like a founder that is late. Its vote could elect a member that lacks
//! acknowledged writes. So a founder ignores each peer that has had a leader, until it has read
//! that peer's list of members.

use alloc::boxed::Box;
use alloc::collections::{BTreeMap, BTreeSet, VecDeque};
use alloc::vec::Vec;
use core::time::Duration;

use state::{Member, Version};
use tracing::{info, warn};
use units::NodeId;

use crate::facts::{MemberView, Membership, StartFlags};
use crate::peer_versions::{self, IncompatiblePeer, ProbedPeer};
use crate::stop::StopReason;

/// The pause between two rounds of a founder that ignores peers. It is a heartbeat's interval, so
/// a new cluster is hardly delayed.
const UNTRUSTED_INTERVAL: Duration = Duration::from_millis(100);

/// The pause between all other rounds. It is as long as an election.
const ROUND_INTERVAL: Duration = Duration::from_secs(1);

/// The revision of a store without any write.
const EMPTY_REVISION: i64 = 1;

/// The first etcd that applies the entries with which a closed cluster begins.
const LATE_JOIN_VERSION_MIN: Version = Version { major: 3, minor: 5, patch: 0 };

/// What the owner must do next. [`Event::Done`] follows, unless a variant names another event.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Effect {
    /// Report what the member knows: [`Event::Observed`].
    Observe,
    /// Wait for this time.
    Pause(Duration),
    /// Wait until the member knows no leader.
    AwaitLeaderLoss,
    /// Ask these members for their lists of members: [`Event::MembersListed`].
    FetchMembers(Vec<Member>),
    /// Let the node accept the messages of this peer, or of all peers.
    Trust(Option<NodeId>),
    /// Ask which programs these members run: [`Event::Probed`].
    Probe(Vec<Member>),
    /// Open the cluster for etcd of this version, if it [is still undecided](MemberView).
    EnableMixedMode(Version),
    /// Stop the member. No event follows.
    Stop(StopReason),
}

/// The result of an [`Effect`].
#[derive(Clone, Debug)]
pub enum Event {
    /// The effect has no other result.
    Done,
    /// What the member knows.
    Observed(Box<MemberView>),
    /// The answers by their senders, and what the member knew after the last one.
    MembersListed(Vec<(NodeId, Membership)>, Box<MemberView>),
    /// What the members have answered.
    Probed(Vec<ProbedPeer>),
}

/// Looks at the peers of a running member.
#[derive(Debug)]
pub struct BootstrapCheck {
    flags: StartFlags,
    /// While the node ignores peers: the members that the answers have named.
    known_peers: Option<BTreeMap<u64, Member>>,
    /// What the member knew at the beginning of this round.
    view: Option<Box<MemberView>>,
    has_warned: bool,
    /// The peers that were logged as having begun empty.
    empty_peers: BTreeSet<NodeId>,
    steps: VecDeque<Effect>,
}

impl BootstrapCheck {
    /// The machine of a member that was started by [`Run`](crate::Effect::Run); `None` if it has a
    /// journal, because it then keeps no promises on its disk.
    #[must_use]
    pub fn new(flags: StartFlags, ignores_peers: bool) -> Option<Self> {
        let (known_peers, steps) = (ignores_peers.then(BTreeMap::new), VecDeque::new());
        (!flags.has_journal).then_some(Self {
            flags,
            known_peers,
            view: None,
            has_warned: false,
            empty_peers: BTreeSet::new(),
            steps,
        })
    }

    /// Takes the result of the last effect, and returns the next effect.
    pub fn next(&mut self, event: Event) -> Effect {
        let steps = match event {
            Event::Done => Vec::new(),
            Event::Observed(view) => self.begin_round(view),
            Event::MembersListed(responses, view) => self.on_members_listed(responses, &view),
            Event::Probed(peers) => self.on_probed(&peers).into_iter().collect(),
        };
        steps.into_iter().rev().for_each(|step| self.steps.push_front(step));
        self.steps.pop_front().unwrap_or(Effect::Observe)
    }

    fn begin_round(&mut self, view: Box<MemberView>) -> Vec<Effect> {
        let (mut steps, peers) = (Vec::new(), view.peers());
        let own = view.members.current.get(&view.identity.node);
        let has_run = view.has_leader_entry() || own.is_some_and(|own| !own.client_urls.is_empty());
        if self.known_peers.take_if(|_| has_run).is_some() {
            steps.push(Effect::Trust(None));
        }
        if let Some(known_peers) = &mut self.known_peers {
            known_peers.extend(peers.iter().map(|member| (member.id, member.clone())));
            steps.push(Effect::FetchMembers(known_peers.values().cloned().collect()));
        }
        let must_probe = if view.is_mixed { !view.has_leader } else { view.is_undecided };
        let must_probe = must_probe && self.flags.speaks_etcd && !peers.is_empty();
        if must_probe {
            steps.push(Effect::Probe(peers));
        }
        if self.known_peers.is_none() && !must_probe {
            steps.push(Effect::AwaitLeaderLoss);
        }
        steps.push(Effect::Pause(if self.known_peers.is_some() {
            UNTRUSTED_INTERVAL
        } else {
            ROUND_INTERVAL
        }));
        self.view = Some(view);
        steps
    }

    fn on_members_listed(
        &mut self,
        responses: Vec<(NodeId, Membership)>,
        view: &MemberView,
    ) -> Vec<Effect> {
        let (own, mut steps) = (view.identity.node, Vec::new());
        for (peer, list) in responses {
            if list.cluster != view.identity.cluster {
                continue;
            }
            if !list.has_run(own) {
                let first_revision = list.first_revision.filter(|_| !view.has_leader_entry());
                let peer_started_empty = first_revision.map(|it| it == EMPTY_REVISION);
                match (view.revision == EMPTY_REVISION, peer_started_empty) {
                    (true, Some(false)) => {
                        return alloc::vec![Effect::Stop(StopReason::NotRestored(peer))];
                    }
                    (false, Some(true)) => self.log_empty_peer(peer),
                    _ => steps.push(Effect::Trust(Some(peer))),
                }
            } else if !view.has_leader_entry() && !view.has_leader {
                // With a leader, the member may have published its URLs during the question.
                return alloc::vec![Effect::Stop(StopReason::Emptied { own, witness: peer })];
            }
            // The leader may be a member that was added later.
            let peers = list.members.into_iter().filter(|member| member.id != own.0);
            self.known_peers
                .get_or_insert_default()
                .extend(peers.map(|member| (member.id, member)));
        }
        steps
    }

    fn log_empty_peer(&mut self, peer: NodeId) {
        if self.empty_peers.insert(peer) {
            warn!(
                "remote-peer-id" = %peer,
                "remedy" = "restore the same snapshot with the same flags on all members",
                "ignoring a peer that was not restored, but has started empty"
            );
        }
    }

    fn on_probed(&mut self, peers: &[ProbedPeer]) -> Option<Effect> {
        let view = self.view.as_ref()?;
        if view.is_mixed {
            let is_closed = |id: NodeId| {
                peers.iter().any(|other| other.member.id == id.0 && other.is_etcdd_only())
            };
            return view
                .members
                .is_majority(is_closed)
                .then_some(Effect::Stop(StopReason::LeftOpen));
        }
        let why = match peer_versions::decide_bootstrap(peers).transpose()? {
            Ok(version) if version >= LATE_JOIN_VERSION_MIN || !view.has_leader_entry() => {
                info!("version" = %version, "a founder runs etcd; opening the cluster for it");
                return Some(Effect::EnableMixedMode(version));
            }
            Ok(_) => IncompatiblePeer::LateEtcd34,
            Err(why) => why,
        };
        if !core::mem::replace(&mut self.has_warned, true) {
            warn!("error" = %why, "a founder cannot join this cluster");
        }
        None
    }
}
