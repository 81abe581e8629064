//! Handles a `--force-new-cluster` flag that the previous start had too.
//!
//! The flag may be a leftover, so the member starts normally, and waits for the other voters. It
//! forces a new cluster only if none of them responds.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::string::String;
use alloc::vec::Vec;
use core::time::Duration;

use state::Member;
use tracing::warn;
use units::NodeId;

use super::peers::{MonitorObservation, PeriodicRequest};
use crate::fencing::TimelineRecord;
use crate::force::REPEAT_TIMEOUT;

/// The current state of a repeated flag.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ForceProgress {
    Waiting,
    Ignored,
    /// No other voter has responded in time, so the flag takes effect.
    Due,
}

/// Tracks which of the member's original voters have responded. A voter that an operator adds
/// during the wait may not be running yet, and must not be removed again.
#[derive(Debug)]
pub(super) struct RepeatedForce {
    /// The member IDs at the first observation.
    first_members: Option<BTreeSet<NodeId>>,
    /// The voters' peer URLs in the timeline record, which may be newer than the first observed
    /// state.
    recorded_urls: Vec<String>,
    responded: BTreeSet<NodeId>,
}

impl RepeatedForce {
    pub(super) fn new(record: &TimelineRecord) -> Self {
        Self {
            first_members: None,
            recorded_urls: record.voters.clone(),
            responded: BTreeSet::new(),
        }
    }

    pub(super) fn progress(
        &mut self,
        now: Duration,
        observed: &MonitorObservation,
        pings: &BTreeMap<NodeId, PeriodicRequest<bool>>,
    ) -> ForceProgress {
        let members = &observed.view.members.current;
        let first = self.first_members.get_or_insert_with(|| members.keys().copied().collect());
        let responding = pings.iter().filter(|(_, it)| it.result() == Some(&true));
        self.responded.extend(responding.map(|(peer, _)| *peer).chain(observed.leader));
        let mut voters = observed.view.peers();
        voters.retain(|member| !member.is_learner);
        let is_new = |voter: &Member| {
            !first.contains(&NodeId(voter.id))
                && !voter.peer_urls.iter().any(|url| self.recorded_urls.contains(url))
        };
        // Require a failed ping that started after the timeout, so that a paused process tries once
        // more before it forces.
        let is_silent = |voter: &Member| {
            pings
                .get(&NodeId(voter.id))
                .is_some_and(|ping| ping.result_since(REPEAT_TIMEOUT).is_some())
        };
        let is_learner = members.get(&observed.view.identity.node).is_some_and(|it| it.is_learner);
        let reason = if voters.iter().any(|voter| self.responded.contains(&NodeId(voter.id))) {
            "another voter responds"
        } else if now < REPEAT_TIMEOUT {
            return ForceProgress::Waiting;
        } else if is_learner {
            "this member is a learner"
        } else if voters.is_empty() {
            "this member is the only voter"
        } else if observed.leader.is_some() || voters.iter().any(is_new) {
            "this member has had a quorum"
        } else if voters.iter().all(is_silent) {
            warn!("no other voter has responded, so --force-new-cluster acts again");
            return ForceProgress::Due;
        } else {
            return ForceProgress::Waiting;
        };
        warn!("reason" = reason, "ignoring --force-new-cluster; remove the flag");
        ForceProgress::Ignored
    }
}
