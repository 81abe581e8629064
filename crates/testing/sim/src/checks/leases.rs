//! Checks that no lease expires early: by the clock of each leader, and across leaders.

use std::collections::BTreeMap;
use std::time::Duration;

use units::{Index, NodeId, Term, Time};

use super::{Violation, ensure};

/// For how many seconds a former leader may renew leases: two election timeouts. A promotion adds
/// this to each lease without a checkpoint.
pub(crate) const GRACE_S: i64 = 2;

/// The earliest time at which a leader may expire each lease; empty on other members.
#[derive(Debug, Default)]
pub(crate) struct LeaseDeadlines {
    until: BTreeMap<i64, Time>,
}

impl LeaseDeadlines {
    /// The lease must last at least this long from now on.
    pub(crate) fn record_renewal(&mut self, now: Time, lease: i64, ttl_s: i64) {
        self.until.insert(lease, now + seconds(ttl_s));
    }

    /// The member's clock is set back. Its state machine may learn of the leadership after that,
    /// and then computes all deadlines again.
    pub(crate) fn set_back(&mut self, span: Duration) {
        for until in self.until.values_mut() {
            *until = *until - span;
        }
    }

    /// The member is not the leader any more, so its clock does not count.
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

/// A lease's ID, and the entry that has granted it. Clients use IDs again.
pub(crate) type LeaseGrant = (i64, Index);

/// What all leaders have promised by answering keep-alives, in the simulation's time.
#[derive(Debug, Default)]
pub(crate) struct LeaseRenewals {
    /// The leader of each term, and when it had applied the entries of earlier terms.
    promotions: BTreeMap<Term, (NodeId, Time)>,
    /// The last answered renewal of each lease, plus its TTL.
    valid_until: BTreeMap<LeaseGrant, Time>,
    /// The commands with checkpoints or removals that are not applied, by request ID.
    in_flight: BTreeMap<u64, CheckpointProposal>,
    /// The request ID of each member's last such command that was applied.
    last_applied: BTreeMap<NodeId, u64>,
}

/// A command with checkpoints or removals.
#[derive(Debug)]
struct CheckpointProposal {
    proposer: NodeId,
    /// The leases that get a checkpoint.
    leases: Vec<i64>,
    /// One of them that the proposer has renewed since.
    renewed: Option<i64>,
}

impl LeaseRenewals {
    /// The leader of a term begins to keep the deadlines of leases.
    pub(crate) fn record_promotion(&mut self, now: Time, node: NodeId, term: Term) {
        self.promotions.entry(term).or_insert((node, now));
    }

    /// A member that has applied an entry of this term renews a lease.
    ///
    /// A leader that was paused can do so long after its successor's promotion. That promises
    /// nothing, because it answers only after a quorum has confirmed its leadership.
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

    /// A member proposes checkpoints of these leases, and perhaps removals. Request IDs ascend.
    pub(crate) fn record_checkpoint(&mut self, proposer: NodeId, request: u64, leases: Vec<i64>) {
        self.in_flight.insert(request, CheckpointProposal { proposer, leases, renewed: None });
    }

    /// Checks an applied request. Checkpoints and removals must keep their order. A checkpoint must
    /// not follow a later renewal, because the next leader would shorten the lease to it.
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

    /// Whether the leader of a later term was promoted in this time.
    pub(crate) fn was_replaced_during(&self, term: Term, time: &std::ops::Range<Time>) -> bool {
        self.later_promotions(term).any(|at| time.contains(&at))
    }

    fn has_led(&self, (node, term): (NodeId, Term)) -> bool {
        self.promotions.get(&term).is_some_and(|(leader, _)| *leader == node)
    }

    /// When the leaders of later terms were promoted.
    fn later_promotions(&self, term: Term) -> impl Iterator<Item = Time> {
        self.promotions.range(Term(term.0 + 1)..).map(|(_, (_, at))| *at)
    }
}

fn seconds(span_s: i64) -> Duration {
    Duration::from_secs(span_s.unsigned_abs())
}
