//! Checks that no lease expires early, both by each leader's own clock and across leader changes.

use std::collections::BTreeMap;
use std::time::Duration;

use units::{Index, NodeId, Term, Time};

use super::{Violation, ensure};

/// The number of seconds for which a deposed leader may still renew leases: two election timeouts.
/// A new leader adds this to the TTL of each lease without a checkpoint.
pub(crate) const GRACE_S: i64 = 2;

/// The earliest time at which a leader may expire each lease, by its own clock. It is empty on
/// followers.
#[derive(Debug, Default)]
pub(crate) struct LeaseDeadlines {
    until: BTreeMap<i64, Time>,
}

impl LeaseDeadlines {
    /// Records that the lease must last for at least `ttl_s` seconds from `now`.
    pub(crate) fn record_renewal(&mut self, now: Time, lease: i64, ttl_s: i64) {
        self.until.insert(lease, now + seconds(ttl_s));
    }

    /// Moves all deadlines back along with the member's clock. Its state machine may learn that it
    /// leads only after the clock change, and then computes all deadlines from the earlier time.
    pub(crate) fn set_back(&mut self, span: Duration) {
        for until in self.until.values_mut() {
            *until = *until - span;
        }
    }

    /// Forgets all deadlines, because the member has stopped leading.
    pub(crate) fn clear(&mut self) {
        self.until.clear();
    }

    /// Checks a lease that the leader has found expired.
    pub(crate) fn check_expiry(
        &self,
        node: NodeId,
        now: Time,
        lease: i64,
    ) -> Result<(), Violation> {
        let until = self.until.get(&lease).copied().unwrap_or_default();
        ensure!(
            now >= until,
            "{node} expires lease {lease} at {:?} of its clock, but it lasts until {:?}",
            now.0,
            until.0
        );
        Ok(())
    }
}

/// A lease ID and the index of the entry that granted it. The ID alone is ambiguous, because
/// clients reuse IDs.
pub(crate) type LeaseGrant = (i64, Index);

/// The keep-alives that any leader has acknowledged, in simulation time.
#[derive(Debug, Default)]
pub(crate) struct LeaseRenewals {
    /// The leader of each term, and when it had applied the entries of earlier terms.
    promotions: BTreeMap<Term, (NodeId, Time)>,
    /// The time of each lease's last acknowledged renewal, plus its TTL.
    valid_until: BTreeMap<LeaseGrant, Time>,
    /// The checkpoint commands that were proposed and are not applied yet, by request ID.
    in_flight: BTreeMap<u64, CheckpointProposal>,
    /// The request ID of each member's last applied checkpoint command.
    last_applied: BTreeMap<NodeId, u64>,
}

/// A proposed command that sets or clears lease checkpoints.
#[derive(Debug)]
struct CheckpointProposal {
    proposer: NodeId,
    /// The leases that get a checkpoint.
    leases: Vec<i64>,
    /// One of those leases that the proposer has renewed after the proposal.
    renewed: Option<i64>,
}

impl LeaseRenewals {
    /// Records that the leader of `term` starts to track lease deadlines.
    pub(crate) fn record_promotion(&mut self, now: Time, node: NodeId, term: Term) {
        self.promotions.entry(term).or_insert((node, now));
    }

    /// Records a renewal. `by` is the renewing member and the term of its last applied entry.
    ///
    /// A leader that was paused can renew a lease long after its successor took over. Such a
    /// renewal guarantees nothing, because that leader responds only after a quorum has confirmed
    /// its leadership.
    pub(crate) fn record_renewal(
        &mut self,
        now: Time,
        by: (NodeId, Term),
        grant: LeaseGrant,
        ttl_s: i64,
    ) {
        for command in self.in_flight.values_mut() {
            if command.proposer == by.0 && command.leases.contains(&grant.0) {
                command.renewed = Some(grant.0);
            }
        }
        if self.has_led(by) && self.later_promotions(by.1).all(|at| now <= at + seconds(GRACE_S)) {
            self.valid_until.insert(grant, now + seconds(ttl_s));
        }
    }

    /// Checks a lease that a member has found expired. A former leader may be wrong about that,
    /// because it cannot commit the revocation.
    pub(crate) fn check_expiry(
        &self,
        now: Time,
        by: (NodeId, Term),
        grant: LeaseGrant,
    ) -> Result<(), Violation> {
        let is_newest = self.has_led(by) && self.later_promotions(by.1).next().is_none();
        let until = self.valid_until.get(&grant).copied().unwrap_or_default();
        ensure!(
            now >= until || !is_newest,
            "{} expires lease {} at {:?}, but a leader has renewed it until {:?}",
            by.0,
            grant.0,
            now.0,
            until.0
        );
        Ok(())
    }

    /// Records that a member proposes checkpoints for these leases. The same command may also clear
    /// other checkpoints. Request IDs must ascend.
    pub(crate) fn record_checkpoint(&mut self, proposer: NodeId, request: u64, leases: Vec<i64>) {
        self.in_flight.insert(request, CheckpointProposal { proposer, leases, renewed: None });
    }

    /// Checks an applied request. A member's checkpoint commands must be applied in the order in
    /// which it proposed them. A checkpoint must not be applied after a later renewal, because the
    /// next leader would shorten the lease to the checkpointed TTL.
    pub(crate) fn check_applied(&mut self, request: u64) -> Result<(), Violation> {
        let Some(CheckpointProposal { proposer, renewed, .. }) = self.in_flight.remove(&request)
        else {
            return Ok(());
        };
        let last = self.last_applied.insert(proposer, request).unwrap_or_default();
        ensure!(last < request, "the checkpoints {request} of {proposer} follow its later {last}");
        match renewed {
            Some(lease) => Err(Violation(format!(
                "{proposer} has renewed lease {lease} while its checkpoint {request} was under way"
            ))),
            None => Ok(()),
        }
    }

    /// Returns whether the leader of a later term took over during this time range.
    pub(crate) fn was_replaced_during(&self, term: Term, time: &std::ops::Range<Time>) -> bool {
        self.later_promotions(term).any(|at| time.contains(&at))
    }

    fn has_led(&self, (node, term): (NodeId, Term)) -> bool {
        self.promotions.get(&term).is_some_and(|(leader, _)| *leader == node)
    }

    /// Returns the times at which the leaders of later terms took over.
    fn later_promotions(&self, term: Term) -> impl Iterator<Item = Time> {
        self.promotions.range(Term(term.0 + 1)..).map(|(_, (_, at))| *at)
    }
}

fn seconds(span_s: i64) -> Duration {
    Duration::from_secs(span_s.unsigned_abs())
}
