//! All leases, and their deadlines on the leader.

use alloc::collections::{BTreeMap, VecDeque};
use alloc::vec::Vec;
use core::time::Duration;

use units::{LeaseId, Time, planted};

use crate::in_flight::{CHECKPOINTS_MAX, InFlightCheckpoints};
use crate::inherited::{InheritedLeases, TermLengths};
use crate::schedule::LeaseSchedule;
use crate::{LeaseRecord, LeaseRefusal, TTL_MAX_S};

/// The number of leases that may expire in one round, as in etcd.
const EXPIRED_MAX: usize = 500;

/// The time between two rounds of expiry. At most 1,000 leases expire per second, as in etcd, so
/// that the revokes leave room for other commands when many leases expire together.
const EXPIRE_EVERY: Duration = Duration::from_millis(500);

/// How many deadlines a promotion may set within one second: three quarters of the leases that can
/// expire in a second. The rest is left to leases that expire at their regular time, as in etcd.
const DEADLINES_PER_SECOND_MAX: usize = 750;

/// A promotion spreads the deadlines if at least this many leases have no checkpoint.
const SPREAD_LEASES_MIN: usize = 1_000;

/// The settings of a [`Lessor`].
#[derive(Clone, Copy, Debug)]
pub struct Config {
    /// The minimum TTL in seconds; smaller TTLs are raised to it. It is longer than an election, so
    /// that a lease does not expire only because the leader was lost.
    pub ttl_min_s: i64,
    /// A promotion adds twice this to the TTL of a lease without a checkpoint, because a former
    /// leader that is cut off can renew the lease for that long.
    pub election_timeout: Duration,
    /// How long to wait before proposing a revoke again if the lease still exists.
    pub retry: Duration,
    /// The interval at which the remaining time of a lease is checkpointed. Leases with less time
    /// left than this are not checkpointed. `None` disables these periodic checkpoints, which is
    /// etcd's default.
    pub checkpoint_every: Option<Duration>,
}

/// All leases. The crate's documentation lists the invariants.
#[derive(Debug)]
pub struct Lessor {
    config: Config,
    leases: BTreeMap<LeaseId, LeaseState>,
    /// On the leader, when each lease must be checked next; empty on other members. Most leases are
    /// renewed many times before they expire, so a renewal does not move the entry. Each lease has
    /// one entry, at or before the time when it must be checked.
    schedule: LeaseSchedule,
    inherited: InheritedLeases,
    in_flight: InFlightCheckpoints,
    terms: TermLengths,
    /// Until this time, a former leader may renew leases.
    grace_until: Time,
    /// Whether this member is the leader, so that its deadlines count.
    primary: bool,
    /// The earliest time of the next round of expiry.
    next_expiry_round: Time,
    /// The last period in which this member could not renew leases.
    pause: Option<RenewalPause>,
    effects: VecDeque<Effect>,
}

/// A command for the leader to propose.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Effect {
    /// Store the remaining times of these leases, so that the next leader does not start them again
    /// with the whole TTL. A time of 0 removes the checkpoint. These commands must enter the log in
    /// their order, at most once, and only in this term. Any of them may be lost.
    Checkpoint(Vec<(LeaseId, i64)>),
    /// Revoke these leases.
    Expire(Vec<LeaseId>),
}

/// The result of a keep-alive.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RenewalOutcome {
    /// The lease is past its deadline and will be revoked. Answer the request after the revoke is
    /// applied.
    Expired,
    /// This member is not the leader. Send the request to the leader.
    NotPrimary,
    /// The lease has a checkpoint, or one is on its way to the log. The next leader would use it
    /// although the lease was renewed. The lessor emits its removal. Try again when that is
    /// applied.
    NeedsCheckpoint,
    /// The lease was renewed for its whole TTL.
    Renewed {
        /// The granted TTL in seconds.
        ttl_s: i64,
    },
    /// The lease does not exist.
    Unknown,
}

/// The remaining time of a lease.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RemainingTtl {
    /// Whole seconds, rounded down. Negative if the deadline has passed.
    pub remaining_s: i64,
    /// The granted TTL in seconds.
    pub ttl_s: i64,
}

#[derive(Clone, Copy, Debug)]
struct LeaseState {
    ttl_s: i64,
    remaining_s: i64,
    /// Valid only on the leader.
    deadline: Time,
    /// Valid only on the leader.
    origin: LeaseOrigin,
    /// On a leader that checkpoints leases, when to checkpoint this one next. `None` if too little
    /// time is left.
    checkpoint_at: Option<Time>,
    /// The time of this lease's entry in the schedule, if it has one.
    check_at: Option<Time>,
}

/// How the leader got a lease.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum LeaseOrigin {
    /// It was granted in this term.
    Granted,
    /// It existed at the promotion, and no keep-alive has arrived since.
    Inherited,
    /// It existed at the promotion, and a keep-alive has arrived since.
    InheritedAndRenewed,
}

/// A lease whose deadline is later than `from` can be renewed until `until`.
#[derive(Clone, Copy, Debug)]
struct RenewalPause {
    from: Time,
    until: Time,
}

impl Lessor {
    /// A lessor without leases, on a member that does not lead.
    #[must_use]
    pub fn new(config: Config) -> Self {
        Self {
            config,
            leases: BTreeMap::new(),
            schedule: LeaseSchedule::default(),
            inherited: InheritedLeases::default(),
            in_flight: InFlightCheckpoints::default(),
            terms: TermLengths::default(),
            grace_until: Time::ZERO,
            primary: false,
            next_expiry_round: Time::ZERO,
            pause: None,
            effects: VecDeque::new(),
        }
    }

    /// Adds a stored lease when the member starts. The configured minimum may have changed since
    /// the lease was stored, so a smaller TTL is raised to it.
    pub fn restore(&mut self, record: LeaseRecord) {
        assert!(!self.primary, "leases must be restored before this member is promoted");
        let lease = LeaseState {
            ttl_s: record.ttl_s.max(self.config.ttl_min_s),
            remaining_s: record.remaining_s,
            deadline: Time::ZERO,
            origin: LeaseOrigin::Inherited,
            checkpoint_at: None,
            check_at: None,
        };
        self.leases.insert(record.id, lease);
    }

    /// Creates a lease and returns its record.
    ///
    /// # Errors
    ///
    /// [`LeaseRefusal::TtlTooLarge`], [`LeaseRefusal::Exists`].
    pub fn grant(
        &mut self,
        now: Time,
        id: LeaseId,
        ttl_s: i64,
    ) -> Result<LeaseRecord, LeaseRefusal> {
        if ttl_s > TTL_MAX_S {
            return Err(LeaseRefusal::TtlTooLarge);
        }
        if self.leases.contains_key(&id) {
            return Err(LeaseRefusal::Exists);
        }
        self.insert(now, id, ttl_s.max(self.config.ttl_min_s));
        Ok(self.record(id).expect("the lease was just created"))
    }

    /// Removes a lease. The caller deletes the keys that are attached to it.
    ///
    /// # Errors
    ///
    /// [`LeaseRefusal::NotFound`].
    pub fn revoke(&mut self, id: LeaseId) -> Result<(), LeaseRefusal> {
        let lease = self.leases.remove(&id).ok_or(LeaseRefusal::NotFound)?;
        if let Some(check_at) = lease.check_at {
            self.schedule.remove(check_at, id);
        }
        self.inherited.remove(id);
        self.in_flight.record_revoked(id, self.leases.len());
        Ok(())
    }

    /// Stores the remaining time of a lease; 0 removes the checkpoint. Returns the record to
    /// persist, or `None` if the lease does not exist, because it may have been revoked in the
    /// meantime.
    pub fn checkpoint(&mut self, now: Time, id: LeaseId, remaining_s: i64) -> Option<LeaseRecord> {
        self.in_flight.record_applied(id, remaining_s);
        self.set_checkpoint(now, id, remaining_s)
    }

    /// Removes the checkpoints of all leases. Deadlines stay, and emitted commands still count as
    /// under way.
    pub fn remove_checkpoints(&mut self, now: Time) {
        let checkpointed = self.leases.iter().filter(|(_, lease)| lease.remaining_s != 0);
        let ids: Vec<LeaseId> = checkpointed.map(|(id, _)| *id).collect();
        for id in ids {
            self.set_checkpoint(now, id, 0);
        }
    }

    /// This member applies the first entry of a term.
    pub fn begin_term(&mut self, now: Time) {
        self.terms.begin_term(now);
    }

    /// This member has become the leader. The new deadline of each lease is its checkpointed
    /// remaining time, or its whole TTL plus two election timeouts without a checkpoint.
    pub fn promote(&mut self, now: Time) {
        self.demote();
        self.primary = true;
        self.grace_until = now + self.config.grace_period();
        let (mut checkpointed, mut restarted) = (Vec::new(), Vec::new());
        for (id, lease) in &self.leases {
            let left = seconds(
                lease.ttl_after_failover_s() / if planted!(LeaseShortened) { 2 } else { 1 },
            );
            // No leader can renew a lease while its checkpoint exists.
            if lease.remaining_s > 0 {
                checkpointed.push((now + left, *id));
            } else {
                restarted.push((self.grace_until + left, *id));
            }
        }
        // Checkpoints are not spread. Each leader would put a dead client's lease behind those of
        // live clients again, and give it back the time that it has used up.
        if restarted.len() >= SPREAD_LEASES_MIN {
            restarted.sort_unstable();
            spread_deadlines(&mut restarted);
        }
        for (deadline, id) in checkpointed.into_iter().chain(restarted) {
            let lease = self.leases.get_mut(&id).expect("the ids were taken from the leases");
            lease.deadline = deadline;
            lease.origin = LeaseOrigin::Inherited;
            lease.checkpoint_at = self.config.next_checkpoint(now, lease.ttl_after_failover_s());
            self.schedule_check(id);
        }
    }

    /// Call this directly after a promotion, if every member removes a checkpoint before it renews
    /// the lease. Leases that the previous leader may have had no time to expire are then
    /// checkpointed after 1, 2, 4, 8 … seconds, until a keep-alive arrives for them. Long leases
    /// get fewer checkpoints.
    pub fn checkpoint_inherited(&mut self, now: Time) {
        assert!(self.primary, "only the leader checkpoints leases");
        // The previous leader did not lead during the election, which can take two timeouts.
        let election = self.config.election_timeout.saturating_mul(2);
        let previous_tenure = self.terms.previous().saturating_sub(election);
        let ids = self
            .leases
            .iter()
            .filter(|(_, lease)| {
                lease.remaining_s > 0 || previous_tenure < lease.deadline.since(now)
            })
            .map(|(id, _)| *id);
        self.inherited = InheritedLeases::new(now, ids.collect());
    }

    /// Ends the checkpoints that [`checkpoint_inherited`](Self::checkpoint_inherited) has started.
    pub fn stop_inherited_checkpoints(&mut self) {
        self.inherited = InheritedLeases::default();
    }

    /// Call this after a promotion if this lessor replaces another one within a term. The commands
    /// that the other one has emitted can still be applied.
    pub fn continue_term_of(&mut self, previous: &Self) {
        self.in_flight.clone_from(&previous.in_flight);
    }

    /// This member is not the leader any more, so its deadlines do not count.
    pub fn demote(&mut self) {
        self.primary = false;
        self.schedule.clear();
        self.effects.clear();
        self.stop_inherited_checkpoints();
        self.in_flight = InFlightCheckpoints::default();
        for lease in self.leases.values_mut() {
            lease.check_at = None;
        }
    }

    /// This member could not renew leases between these times. A lease whose deadline passed in
    /// that period can be renewed until one election timeout after its end, so that keep-alives
    /// that were waiting are not too late.
    pub fn record_pause(&mut self, from: Time, to: Time) {
        // A pause that begins before the end of the last grace period continues the last pause.
        // Otherwise, leases whose deadline passed in the last one would lose the rest of their
        // grace.
        let ongoing = self.pause.filter(|pause| from < pause.until);
        let from = ongoing.map_or(from, |pause| pause.from);
        let until = to + self.config.election_timeout;
        self.pause = Some(RenewalPause { from, until });
        // No lease may be revoked while it can still be renewed.
        self.next_expiry_round = self.next_expiry_round.max(until);
    }

    /// Whether this member is the leader, so that its deadlines count.
    #[must_use]
    pub fn is_primary(&self) -> bool {
        self.primary
    }

    /// Handles a keep-alive.
    pub fn renew(&mut self, now: Time, id: LeaseId) -> RenewalOutcome {
        if !self.primary {
            return RenewalOutcome::NotPrimary;
        }
        let pause = self.pause.filter(|pause| now < pause.until);
        let Some(lease) = self.leases.get_mut(&id) else {
            return RenewalOutcome::Unknown;
        };
        if lease.deadline <= now && pause.is_none_or(|pause| lease.deadline <= pause.from) {
            // The keep-alive blocks its stream until the revoke, so that goes ahead of any backlog.
            if lease.check_at.is_some_and(|check_at| check_at <= now) {
                self.schedule_at(id, Time::ZERO);
            }
            return RenewalOutcome::Expired;
        }
        if lease.origin == LeaseOrigin::Inherited {
            lease.origin = LeaseOrigin::InheritedAndRenewed;
            self.inherited.remove(id);
        }
        // A former leader may answer a later keep-alive for a lease that it knows.
        let from =
            if lease.origin == LeaseOrigin::Granted { now } else { now.max(self.grace_until) };
        // The deadline also moves if the answer has to wait, because the keep-alive came in time.
        lease.deadline = from + seconds(lease.ttl_s);
        let LeaseState { ttl_s, remaining_s, deadline, check_at, .. } = *lease;
        // An earlier entry in the schedule stays. `handle_timeout` finds the new deadline there.
        if check_at.is_some_and(|check_at| check_at > deadline) {
            self.schedule_check(id);
        }
        let is_in_flight = self.in_flight.has_checkpoint(id) && !planted!(CheckpointAfterRenewal);
        if remaining_s > 0 || is_in_flight {
            self.in_flight.request_removal(now, id);
            return RenewalOutcome::NeedsCheckpoint;
        }
        RenewalOutcome::Renewed { ttl_s }
    }

    /// The remaining time of a lease, or `None` if it does not exist.
    ///
    /// Other members than the leader return the whole TTL, because they have no deadlines.
    #[must_use]
    pub fn remaining(&self, now: Time, id: LeaseId) -> Option<RemainingTtl> {
        let lease = self.leases.get(&id)?;
        let remaining_s = match lease.origin {
            _ if !self.primary => lease.ttl_s,
            LeaseOrigin::Granted | LeaseOrigin::Inherited => seconds_until(lease.deadline, now),
            // As in etcd, a renewed lease shows no more than its TTL.
            LeaseOrigin::InheritedAndRenewed => seconds_until(lease.deadline, now).min(lease.ttl_s),
        };
        Some(RemainingTtl { remaining_s, ttl_s: lease.ttl_s })
    }

    /// The record of a lease, as it is persisted.
    #[must_use]
    pub fn record(&self, id: LeaseId) -> Option<LeaseRecord> {
        let lease = self.leases.get(&id)?;
        Some(LeaseRecord { id, ttl_s: lease.ttl_s, remaining_s: lease.remaining_s })
    }

    /// The number of leases.
    #[must_use]
    pub fn count(&self) -> usize {
        self.leases.len()
    }

    /// The IDs of all leases: on the leader ordered by deadline, on other members by ID.
    #[must_use]
    pub fn ids(&self) -> Vec<LeaseId> {
        let mut ids: Vec<LeaseId> = self.leases.keys().copied().collect();
        if self.primary {
            ids.sort_by_key(|id| self.leases[id].deadline);
        }
        ids
    }

    /// When [`handle_timeout`](Self::handle_timeout) must be called next.
    #[must_use]
    pub fn deadline(&self) -> Option<Time> {
        let scheduled = self.schedule.next_due().map(|first| first.max(self.next_expiry_round));
        [scheduled, self.in_flight.deadline(), self.inherited.deadline()]
            .into_iter()
            .flatten()
            .min()
    }

    /// Finds the leases that expire by this time, or need a checkpoint or its removal.
    pub fn handle_timeout(&mut self, now: Time) {
        if !self.primary {
            return;
        }
        // Keep-alives wait for a removal, so it is repeated sooner than a revocation.
        let retry_at = now + self.config.retry.min(self.config.election_timeout);
        let stored_s = |id: LeaseId| self.leases.get(&id).map(|lease| lease.remaining_s);
        let removals = self.in_flight.due_removals(now, retry_at, stored_s);
        self.emit_checkpoints(removals);
        if now >= self.next_expiry_round {
            self.check_scheduled(now);
        }
        let mut checkpoints =
            self.inherited.due_checkpoints(now, |id| self.leases[&id].remaining_ceil_s(now));
        checkpoints.retain(|(id, _)| self.in_flight.admit_checkpoint(*id));
        self.emit_checkpoints(checkpoints);
    }

    /// The next command to propose.
    pub fn poll(&mut self) -> Option<Effect> {
        self.effects.pop_front()
    }

    /// Does one round of expiry and of periodic checkpoints.
    fn check_scheduled(&mut self, now: Time) {
        let mut expired = Vec::new();
        let mut checkpoints = Vec::new();
        while expired.len() < EXPIRED_MAX && checkpoints.len() < CHECKPOINTS_MAX {
            let Some(id) = self.schedule.pop_due(now) else {
                break;
            };
            let lease = self.leases.get_mut(&id).expect("a revoked lease leaves the schedule");
            lease.check_at = None;
            if lease.deadline <= now {
                expired.push(id);
                // The revoke may be lost, for example when the leader changes.
                self.schedule_at(id, now + self.config.retry);
                continue;
            }
            if let Some(remaining_s) = self.checkpoint_due(now, id) {
                checkpoints.push((id, remaining_s));
            }
            self.schedule_check(id);
        }
        if !expired.is_empty() {
            self.next_expiry_round = now + EXPIRE_EVERY;
            self.effects.push_back(Effect::Expire(expired));
        }
        self.emit_checkpoints(checkpoints);
    }

    fn set_checkpoint(&mut self, now: Time, id: LeaseId, remaining_s: i64) -> Option<LeaseRecord> {
        let lease = self.leases.get_mut(&id)?;
        lease.remaining_s = remaining_s;
        lease.checkpoint_at = self.config.next_checkpoint(now, lease.ttl_after_failover_s());
        if self.primary && self.config.checkpoint_every.is_some() {
            self.schedule_check(id);
        }
        self.record(id)
    }

    fn emit_checkpoints(&mut self, checkpoints: Vec<(LeaseId, i64)>) {
        if !checkpoints.is_empty() {
            debug_assert!(
                checkpoints.len() <= CHECKPOINTS_MAX,
                "a command has {} checkpoints",
                checkpoints.len()
            );
            self.effects.push_back(Effect::Checkpoint(checkpoints));
        }
    }

    fn insert(&mut self, now: Time, id: LeaseId, ttl_s: i64) {
        let deadline = now + seconds(ttl_s);
        let checkpoint = self.config.next_checkpoint(now, ttl_s);
        let origin = LeaseOrigin::Granted;
        let lease = LeaseState {
            ttl_s,
            remaining_s: 0,
            deadline,
            origin,
            checkpoint_at: checkpoint,
            check_at: None,
        };
        self.leases.insert(id, lease);
        if self.primary {
            self.schedule_check(id);
        }
        // The checkpoint of a revoked lease with this id would shorten the new one.
        if self.in_flight.has_checkpoint(id) {
            self.in_flight.request_removal(now, id);
        }
    }

    /// The remaining time of the lease, rounded up, if its checkpoint is due. Returns `None` if the
    /// whole TTL is left, because then a checkpoint would change nothing.
    fn checkpoint_due(&mut self, now: Time, id: LeaseId) -> Option<i64> {
        let every = self.config.checkpoint_every?;
        let lease = self.leases.get_mut(&id)?;
        if lease.checkpoint_at? > now {
            return None;
        }
        lease.checkpoint_at = Some(now + every);
        let remaining_s = lease.remaining_ceil_s(now);
        (remaining_s < lease.ttl_s && self.in_flight.admit_checkpoint(id)).then_some(remaining_s)
    }

    /// Schedules the next check of the lease, for its checkpoint or its deadline.
    fn schedule_check(&mut self, id: LeaseId) {
        let lease = &self.leases[&id];
        let at = lease.checkpoint_at.map_or(lease.deadline, |at| at.min(lease.deadline));
        self.schedule_at(id, at);
    }

    fn schedule_at(&mut self, id: LeaseId, at: Time) {
        let lease = self.leases.get_mut(&id).expect("only leases that exist are scheduled");
        debug_assert!(
            self.primary,
            "only the leader schedules leases, but {id:?} is due at {at:?}"
        );
        if let Some(previous) = lease.check_at.replace(at) {
            self.schedule.remove(previous, id);
        }
        self.schedule.insert(at, id);
    }
}

impl Config {
    /// For how long a leader that is cut off can renew leases. It checks its quorum once in each
    /// election timeout, and the first check can still succeed.
    fn grace_period(&self) -> Duration {
        self.election_timeout.saturating_mul(2)
    }

    /// When to checkpoint a lease with this much time left. A lease with no more than one interval
    /// left is not checkpointed, even if it is renewed for a long time. A new leader prolongs it
    /// only a little, and each renewal after a checkpoint costs a log entry.
    fn next_checkpoint(&self, now: Time, left_s: i64) -> Option<Time> {
        let every = self.checkpoint_every?;
        (seconds(left_s) > every).then_some(now + every)
    }
}

impl LeaseState {
    /// The time to the deadline, for a checkpoint. It is rounded up, because the next leader must
    /// not let the lease expire early.
    fn remaining_ceil_s(&self, now: Time) -> i64 {
        let left = self.deadline.since(now);
        floor_secs(left).saturating_add(i64::from(left.subsec_nanos() > 0))
    }

    /// The time that the next leader gives the lease, without election timeouts.
    fn ttl_after_failover_s(&self) -> i64 {
        if self.remaining_s > 0 { self.remaining_s } else { self.ttl_s }
    }
}

/// Delays deadlines so that at most [`DEADLINES_PER_SECOND_MAX`] fall into any second. They must be
/// sorted.
fn spread_deadlines(deadlines: &mut [(Time, LeaseId)]) {
    debug_assert!(deadlines.is_sorted(), "the deadlines must be sorted");
    for later in DEADLINES_PER_SECOND_MAX..deadlines.len() {
        let earliest = deadlines[later - DEADLINES_PER_SECOND_MAX].0 + Duration::from_secs(1);
        deadlines[later].0 = deadlines[later].0.max(earliest);
    }
}

/// Converts a TTL. It is positive, because grants raise it to the minimum, and at most
/// [`TTL_MAX_S`].
fn seconds(ttl_s: i64) -> Duration {
    Duration::from_secs(ttl_s.unsigned_abs())
}

fn floor_secs(span: Duration) -> i64 {
    i64::try_from(span.as_secs()).unwrap_or(i64::MAX)
}

/// The seconds from `now` to the deadline, rounded down. Negative if the deadline has passed.
fn seconds_until(deadline: Time, now: Time) -> i64 {
    if deadline >= now {
        return floor_secs(deadline.since(now));
    }
    let late = now.since(deadline);
    -floor_secs(late) - i64::from(late.subsec_nanos() > 0)
}
