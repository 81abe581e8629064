//! Decides whether `--force-new-cluster` takes effect when the previous start also had the flag.
//!
//! The flag may be a leftover, so the member starts normally, and waits for the other voters. It
//! forces a new cluster only if there is exactly one, which does not respond. Two or more could
//! have acknowledged writes without this member.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::string::String;
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::mem;
use core::time::Duration;

use state::{Member, Members};
use tracing::warn;
use units::NodeId;

use super::peers::{MonitorObservation, PeriodicRequest};
use crate::fencing::TimelineRecord;
use crate::force::REPEATED_FLAG_TIMEOUT;

/// The decision about a repeated `--force-new-cluster` so far.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ForceProgress {
    /// The member is still waiting for the other voters.
    Waiting,
    /// No other voter has responded, so the decision needs the memberships in the log.
    NeedsMemberships,
    /// The flag is treated as a leftover, and has no effect.
    Ignored,
    /// No other voter has responded in time, so the flag takes effect.
    Due,
}

/// Tracks which of the other voters have responded since the member started.
///
/// An operator may add a voter during the wait. That voter may not be running yet, so its silence
/// must not trigger a forced start, which would remove it again.
#[derive(Debug)]
pub(super) struct RepeatedForce {
    /// The member IDs at the first observation.
    first_members: Option<BTreeSet<NodeId>>,
    /// The voters' peer URLs that the previous run has stored on disk. They may be more recent than
    /// the member list at the first observation.
    recorded_voter_urls: Vec<String>,
    responded: BTreeSet<NodeId>,
    has_requested_memberships: bool,
    /// The applied member list, and the list after each unapplied membership entry.
    pub(super) memberships: Option<Vec<Arc<Members>>>,
}

impl RepeatedForce {
    pub(super) fn new(record: &TimelineRecord) -> Self {
        Self {
            first_members: None,
            recorded_voter_urls: record.voters.clone(),
            responded: BTreeSet::new(),
            has_requested_memberships: false,
            memberships: None,
        }
    }

    pub(super) fn progress(
        &mut self,
        now: Duration,
        observed: &MonitorObservation,
        pings: &BTreeMap<NodeId, PeriodicRequest<bool>>,
    ) -> ForceProgress {
        let members = &observed.view.members.current;
        let first_members =
            self.first_members.get_or_insert_with(|| members.keys().copied().collect());
        let responding = pings.iter().filter(|(_, state)| state.result() == Some(&true));
        self.responded.extend(responding.map(|(peer, _)| *peer).chain(observed.leader));
        let mut voters = observed.view.peers();
        voters.retain(|member| !member.is_learner);
        let is_newly_added = |voter: &Member| {
            !first_members.contains(&NodeId(voter.id))
                && !voter.peer_urls.iter().any(|url| self.recorded_voter_urls.contains(url))
        };
        // Require a failed ping that started after the timeout. If this process was paused during
        // the wait, it then pings once more before it forces a new cluster.
        let has_timed_out = |voter: &Member| {
            pings
                .get(&NodeId(voter.id))
                .is_some_and(|ping| ping.result_since(REPEATED_FLAG_TIMEOUT).is_some())
        };
        let is_learner =
            members.get(&observed.view.identity.node).is_some_and(|state| state.is_learner);
        let reason = if voters.iter().any(|voter| self.responded.contains(&NodeId(voter.id))) {
            "another voter responds"
        } else if now < REPEATED_FLAG_TIMEOUT {
            return ForceProgress::Waiting;
        } else if is_learner {
            "this member is a learner"
        } else if voters.is_empty() {
            "this member is the only voter"
        } else if observed.leader.is_some() || voters.iter().any(is_newly_added) {
            "this member has had a quorum"
        } else if !voters.iter().all(has_timed_out) {
            return ForceProgress::Waiting;
        } else if !mem::replace(&mut self.has_requested_memberships, true) {
            return ForceProgress::NeedsMemberships;
        } else {
            let Some(memberships) = &self.memberships else { return ForceProgress::Waiting };
            if is_one_of_two_voters(observed.view.identity.node, memberships) {
                warn!("the other voter has not responded, so --force-new-cluster acts again");
                return ForceProgress::Due;
            }
            "the other voters may have writes that this member lacks"
        };
        warn!("reason" = reason, "ignoring --force-new-cluster; remove the flag");
        ForceProgress::Ignored
    }
}

/// Returns whether `own` is a voter in all `memberships`, which together have one more voter. The
/// other members may have applied any of them.
fn is_one_of_two_voters(own: NodeId, memberships: &[Arc<Members>]) -> bool {
    let mut voters = BTreeSet::new();
    for members in memberships {
        if members.current.get(&own).is_none_or(|member| member.is_learner) {
            return false;
        }
        voters.extend(members.current.values().filter(|it| !it.is_learner).map(|it| it.id));
    }
    voters.len() == 2
}
