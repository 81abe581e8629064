//! Raises the CORRUPT alarm for each member that a hash comparison found to be corrupt.

use alloc::format;
use alloc::vec::Vec;

use proto::etcdserverpb::alarm_request::AlarmAction;
use tracing::{error, warn};
use units::NodeId;

use super::evaluation::{Fingerprint, Fingerprints, LeaderPosition, UNKNOWN_MEMBER};
use crate::effect::TaskId;
use crate::facts::UpkeepFacts;
use crate::io::TaskIo;
use crate::mark::corrupt_alarm;

/// The result of a comparison, and the progress in raising its alarms one at a time.
pub(super) struct PendingAlarms {
    /// The leader's state before it requested the hashes.
    before: LeaderPosition,
    /// The hash and revisions that each compared member reported.
    pub(super) fingerprints: Fingerprints,
    /// The corrupt members, or [`UNKNOWN_MEMBER`] if the hashes do not show which member is
    /// corrupt.
    pub(super) corrupt: Vec<NodeId>,
    /// The corrupt members for which the alarm is active.
    pub(super) alarmed: Vec<NodeId>,
    /// The message that is logged for each corrupt member.
    message: &'static str,
    /// How many members of `corrupt` have been processed.
    processed: usize,
    /// The alarm proposal that is in flight.
    proposal: Option<TaskId>,
}

impl PendingAlarms {
    pub(super) fn new(
        before: LeaderPosition,
        (fingerprints, corrupt): (Fingerprints, Vec<NodeId>),
        message: &'static str,
    ) -> Self {
        Self {
            before,
            fingerprints,
            corrupt,
            alarmed: Vec::new(),
            message,
            processed: 0,
            proposal: None,
        }
    }

    /// Logs each mismatch, and proposes its alarm. Returns `None` while a proposal is in flight,
    /// and must then be called again after the next event. Returns `Some` once every corrupt member
    /// has been processed, even if some proposals failed.
    pub(super) fn raise_all(&mut self, io: &mut TaskIo, facts: &UpkeepFacts) -> Option<()> {
        while let Some(&id) = self.corrupt.get(self.processed) {
            if let Some(task) = self.proposal {
                match io.result(task)? {
                    Ok(_) => self.alarmed.push(id),
                    Err(error) => warn!(
                        "error" = %error,
                        "failed to raise the alarm CORRUPT; the next check retries"
                    ),
                }
                self.proposal = None;
            } else if self.log_and_revalidate(facts, id) {
                if !facts.has_alarm(id) {
                    let alarm = corrupt_alarm(AlarmAction::Activate, id);
                    self.proposal = Some(io.propose_urgently(alarm));
                    continue;
                }
                self.alarmed.push(id);
            }
            self.processed += 1;
        }
        Some(())
    }

    /// Logs the mismatch of member `id`, and returns whether the hashes still justify an alarm.
    fn log_and_revalidate(&self, facts: &UpkeepFacts, id: NodeId) -> bool {
        let hashes =
            self.fingerprints.iter().map(|(id, Fingerprint { hash, revision, compacted, .. })| {
                format!("{id}: hash {hash}, revision {revision}, compact revision {compacted}")
            });
        error!(
            "leader-id" = %facts.config.node,
            "peer-ids" = %id,
            "quorum-exist" = id != UNKNOWN_MEMBER,
            "hashes" = hashes.collect::<Vec<_>>().join("; "),
            "{}",
            self.message
        );
        // An operator may have removed the member and disarmed its alarm while this check ran.
        let has_removed_member =
            self.fingerprints.keys().any(|id| facts.state.members.removed.contains(id));
        // If a repair has replaced a member's data since the hashes were requested, they may be
        // stale. A repair of this member invalidates them as soon as it starts, because it changes
        // this member's revision.
        let may_be_stale = facts.is_under_repair || facts.replacements != self.before.replacements;
        // In a cluster with etcd members, a learner must not be able to stop all writes.
        let is_exempt_learner = !facts.policy().alarms_for_learners && facts.is_learner(id);
        !has_removed_member && !may_be_stale && !is_exempt_learner
    }
}
