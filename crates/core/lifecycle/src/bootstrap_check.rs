//! A background check that detects when a running member should not have started the way it did.
//!
//! Startup decides from the peer responses that it gets. Peers that were down at the time can
//! reveal more later:
//!
//! - The member has only the bootstrap entries, but a peer knows that it has run before. Its data
//!   directory was wiped, so it stops.
//! - Of the member and a peer, one was restored from a snapshot and the other started empty. Their
//!   logs match, so Raft would never copy the data. An empty member stops, and a restored one
//!   ignores that peer.
//! - A new cluster has no cluster version yet, and a bootstrap member runs etcd. The member
//!   switches to a mixed cluster, in which etcd and etcdd can both be members.
//! - A mixed cluster has no leader, and a majority has converted to an etcdd-only cluster. The
//!   member stops, and is repaired with a copy of their data.
//!
//! A wiped member looks like a bootstrap member that starts late, and its vote could elect a leader
//! that lacks acknowledged writes. So a bootstrap member ignores each peer that has had a leader,
//! until it has checked that peer's member list.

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

/// The delay between rounds while the member ignores peers. It equals the default heartbeat
/// interval, so it hardly delays a new cluster.
const UNTRUSTED_INTERVAL: Duration = Duration::from_millis(100);

/// The delay between all other rounds. It equals the default election timeout.
const ROUND_INTERVAL: Duration = Duration::from_secs(1);

/// The revision of a keyspace without any write.
const EMPTY_REVISION: i64 = 1;

/// The oldest etcd that can apply the first entries of an etcdd-only cluster, and so can join after
/// that cluster has had a leader.
const LATE_JOIN_VERSION_MIN: Version = Version { major: 3, minor: 5, patch: 0 };

/// The action that the caller must perform next. It then reports [`Event::Done`], unless the
/// variant names another event.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Effect {
    /// Report the member's current state with [`Event::Observed`].
    Observe,
    /// Sleep for this duration.
    Pause(Duration),
    /// Wait until the member has no known leader.
    AwaitLeaderLoss,
    /// Fetch the member lists of these peers, and report them with [`Event::MembersListed`].
    FetchMembers(Vec<Member>),
    /// Let the node accept messages from this peer, or from all peers if `None`.
    Trust(Option<NodeId>),
    /// Find out whether these members run etcd or etcdd, and report that with [`Event::Probed`].
    Probe(Vec<Member>),
    /// Switch to a mixed cluster with this etcd version, if the cluster [is still
    /// undecided](MemberView).
    EnableMixedMode(Version),
    /// Stop the member. No event follows.
    Stop(StopReason),
}

/// The result of an [`Effect`].
#[derive(Clone, Debug)]
pub enum Event {
    /// The effect has completed, and has no result.
    Done,
    /// The member's current state.
    Observed(Box<MemberView>),
    /// The member list of each peer that has responded, and the member's state after the last
    /// response.
    MembersListed(Vec<(NodeId, Membership)>, Box<MemberView>),
    /// The probe result for each member.
    Probed(Vec<ProbedPeer>),
}

/// The state machine of the check. It polls the peers of a running member in rounds.
#[derive(Debug)]
pub struct BootstrapCheck {
    flags: StartFlags,
    /// The peers to query, collected from all member lists so far. `None` once the node trusts all
    /// peers.
    known_peers: Option<BTreeMap<u64, Member>>,
    /// The member's state at the start of this round.
    view: Option<Box<MemberView>>,
    has_warned: bool,
    /// The peers that have already been logged as having started empty.
    empty_peers: BTreeSet<NodeId>,
    steps: VecDeque<Effect>,
}

impl BootstrapCheck {
    /// Creates the check for a member that [`Run`](crate::Effect::Run) has started. Returns `None`
    /// with `--consensus=journal`, because such a member stores no votes or acknowledged entries on
    /// its own disk.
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
                // If there is a leader, this member may have published its client URLs while the
                // request was in flight, so that case proves nothing.
                return alloc::vec![Effect::Stop(StopReason::Emptied { own, witness: peer })];
            }
            // Query the members in this list too, because the leader may have been added later.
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
