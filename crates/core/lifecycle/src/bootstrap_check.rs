//! A background check that detects when a running member should not have started the way it did.
//!
//! A member decides how to start from the peers that respond at the time. Peers that were down can
//! later reveal one of these situations:
//!
//! - The member's log has only the bootstrap entries, which add the initial members, but a peer
//!   knows that the member has run before. Its data directory was wiped, so it stops.
//! - The member started empty while a peer was restored from a snapshot, or the reverse. Their logs
//!   match, so Raft would never copy the restored data. An empty member stops, and a restored
//!   member ignores the empty peer.
//! - A new cluster has no cluster version yet, and one of its bootstrap members runs etcd. The
//!   member switches to a mixed cluster.
//! - A mixed cluster has no leader, because a majority has converted to an etcdd-only cluster. The
//!   member stops, and is repaired with a copy of the majority's data.
//!
//! A wiped member looks like a bootstrap member that starts late, and its vote could elect a leader
//! that lacks acknowledged writes. So a bootstrap member at first ignores messages from peers that
//! have had a leader. It *trusts* such a peer once that peer's member list shows that this member
//! has not run before.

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
const FAST_ROUND_INTERVAL: Duration = Duration::from_millis(100);

/// The delay between all other rounds. It equals the default election timeout.
const ROUND_INTERVAL: Duration = Duration::from_secs(1);

/// The revision of a keyspace without any write.
const EMPTY_REVISION: i64 = 1;

/// The oldest etcd version that can still join a new cluster after its first election. Older
/// versions cannot apply the first entries of an etcdd-only cluster.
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
    /// Switch to a mixed cluster with this etcd version, if the cluster is still new enough for
    /// that (see [`MemberView::is_undecided`]).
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
    peers_to_query: Option<BTreeMap<u64, Member>>,
    /// The member's state at the start of this round.
    view: Option<Box<MemberView>>,
    has_logged_incompatible_peer: bool,
    /// The peers that have already been logged as having started empty.
    empty_peers: BTreeSet<NodeId>,
    queued_effects: VecDeque<Effect>,
}

impl BootstrapCheck {
    /// Creates the check for a member that [`Run`](crate::Effect::Run) has started.
    /// `distrusts_peers` is whether the member starts without trusting its peers.
    ///
    /// Returns `None` with `--consensus=journal`. Such a member keeps its log in the journal, so it
    /// has no votes or acknowledged entries to lose with its own disk.
    #[must_use]
    pub fn new(flags: StartFlags, distrusts_peers: bool) -> Option<Self> {
        let peers_to_query = distrusts_peers.then(BTreeMap::new);
        let queued_effects = VecDeque::new();
        (!flags.has_journal).then_some(Self {
            flags,
            peers_to_query,
            view: None,
            has_logged_incompatible_peer: false,
            empty_peers: BTreeSet::new(),
            queued_effects,
        })
    }

    /// Takes the result of the last effect, and returns the next effect.
    pub fn next(&mut self, event: Event) -> Effect {
        let effects = match event {
            Event::Done => Vec::new(),
            Event::Observed(view) => self.begin_round(view),
            Event::MembersListed(responses, view) => self.handle_member_lists(responses, &view),
            Event::Probed(peers) => self.handle_probe_results(&peers).into_iter().collect(),
        };
        effects.into_iter().rev().for_each(|effect| self.queued_effects.push_front(effect));
        self.queued_effects.pop_front().unwrap_or(Effect::Observe)
    }

    fn begin_round(&mut self, view: Box<MemberView>) -> Vec<Effect> {
        let mut effects = Vec::new();
        let peers = view.peers();
        let local_member = view.members.current.get(&view.identity.node);
        // A member that has applied a leader's entry, or has published its client URLs, is past its
        // bootstrap and can trust all peers.
        let has_run = view.has_leader_entry()
            || local_member.is_some_and(|local_member| !local_member.client_urls.is_empty());
        if self.peers_to_query.take_if(|_| has_run).is_some() {
            effects.push(Effect::Trust(None));
        }
        if let Some(peers_to_query) = &mut self.peers_to_query {
            peers_to_query.extend(peers.iter().map(|member| (member.id, member.clone())));
            effects.push(Effect::FetchMembers(peers_to_query.values().cloned().collect()));
        }
        let must_probe = if view.is_mixed { !view.has_leader } else { view.is_undecided };
        let must_probe = must_probe && self.flags.speaks_etcd && !peers.is_empty();
        if must_probe {
            effects.push(Effect::Probe(peers));
        }
        if self.peers_to_query.is_none() && !must_probe {
            effects.push(Effect::AwaitLeaderLoss);
        }
        effects.push(Effect::Pause(if self.peers_to_query.is_some() {
            FAST_ROUND_INTERVAL
        } else {
            ROUND_INTERVAL
        }));
        self.view = Some(view);
        effects
    }

    fn handle_member_lists(
        &mut self,
        responses: Vec<(NodeId, Membership)>,
        view: &MemberView,
    ) -> Vec<Effect> {
        let local_id = view.identity.node;
        let mut effects = Vec::new();
        for (peer, membership) in responses {
            if membership.cluster != view.identity.cluster {
                // A restore with a new token or a raised revision has replaced the IDs that this
                // member's flags give.
                let was_restored = membership.first_revision.is_some_and(|it| it != EMPTY_REVISION);
                let is_empty = view.revision == EMPTY_REVISION && !view.has_leader_entry();
                if was_restored && is_empty && lists_own_url(&membership, view) {
                    return alloc::vec![Effect::Stop(StopReason::NotRestored(peer))];
                }
                continue;
            }
            if !membership.has_run(local_id) {
                // Compare the initial data of both members. That is possible only until this member
                // applies an entry from a leader.
                let first_revision = membership.first_revision.filter(|_| !view.has_leader_entry());
                let peer_started_empty = first_revision.map(|revision| revision == EMPTY_REVISION);
                match (view.revision == EMPTY_REVISION, peer_started_empty) {
                    (true, Some(false)) => {
                        return alloc::vec![Effect::Stop(StopReason::NotRestored(peer))];
                    }
                    (false, Some(true)) => self.log_empty_peer(peer),
                    _ => effects.push(Effect::Trust(Some(peer))),
                }
            } else if !view.has_leader_entry() && !view.has_leader {
                // The peer lists client URLs for this member, so the member has run before and was
                // wiped. With a leader, that would prove nothing: this member may have published
                // the URLs while the request was in flight.
                return alloc::vec![Effect::Stop(StopReason::Emptied {
                    own: local_id,
                    witness: peer
                })];
            }
            // Query the members in this list too, because the leader may have been added later.
            let peers = membership.members.into_iter().filter(|member| member.id != local_id.0);
            self.peers_to_query
                .get_or_insert_default()
                .extend(peers.map(|member| (member.id, member)));
        }
        effects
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

    fn handle_probe_results(&mut self, peers: &[ProbedPeer]) -> Option<Effect> {
        let view = self.view.as_ref()?;
        if view.is_mixed {
            // Stop if a majority has left the mixed cluster for an etcdd-only one.
            let is_etcdd_only = |id: NodeId| {
                peers.iter().any(|peer| peer.member.id == id.0 && peer.is_etcdd_only())
            };
            return view
                .members
                .is_majority(is_etcdd_only)
                .then_some(Effect::Stop(StopReason::PeersAreEtcddOnly));
        }
        // In these log messages, a "founder" is a bootstrap member, and "opening" the cluster makes
        // it a mixed cluster.
        let error = match peer_versions::decide_bootstrap(peers).transpose()? {
            Ok(version) if version >= LATE_JOIN_VERSION_MIN || !view.has_leader_entry() => {
                info!("version" = %version, "a bootstrap member runs etcd; the cluster is mixed");
                return Some(Effect::EnableMixedMode(version));
            }
            Ok(_) => IncompatiblePeer::LateEtcd34,
            Err(error) => error,
        };
        if !core::mem::replace(&mut self.has_logged_incompatible_peer, true) {
            warn!("error" = %error, "a founder cannot join this cluster");
        }
        None
    }
}

/// Returns whether `membership` has a member at one of the local member's peer URLs.
fn lists_own_url(membership: &Membership, view: &MemberView) -> bool {
    let own = view.members.current.get(&view.identity.node);
    let mut listed = membership.members.iter().flat_map(|member| &member.peer_urls);
    own.is_some_and(|own| listed.any(|url| own.peer_urls.contains(url)))
}
