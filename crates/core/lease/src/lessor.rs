//! The lessor, which holds all leases and, on the leader, tracks their deadlines.
//!
//! As in etcd's lessor, the *primary* is the leader, and a *promotion* is the moment at which this
//! member becomes the leader.
//!
//! Before a renewal is acknowledged, the lease's checkpoint must be removed.

use alloc::collections::{BTreeMap, VecDeque};
use alloc::vec::Vec;
use core::time::Duration;

use units::{LeaseId, Time, injected_bug};

use crate::in_flight::{CHECKPOINTS_MAX, InFlightCheckpoints};
use crate::inherited::{InheritedLeases, TermLengths};
use crate::schedule::LeaseSchedule;
use crate::{LeaseRecord, LeaseRefusal, TTL_MAX_S};

/// The maximum number of leases that expire in one round, as in etcd.
const EXPIRIES_PER_ROUND_MAX: usize = 500;

/// The interval between expiry rounds. As in etcd, at most 1,000 leases expire per second, so that
/// a mass expiry does not crowd out other commands.
const EXPIRY_ROUND_INTERVAL: Duration = Duration::from_millis(500);

/// The maximum number of deadlines that a promotion places within one second. As in etcd, this is
/// three quarters of the expiry rate limit, which leaves the rest for leases that expire normally.
const DEADLINES_PER_SECOND_MAX: usize = 750;

/// If at least this many leases have no checkpoint, a promotion spreads their deadlines over time,
/// so that they do not all expire at once.
const SPREAD_LEASES_MIN: usize = 1_000;

/// The settings of a [`Lessor`].
#[derive(Clone, Copy, Debug)]
pub struct Config {
    /// The minimum TTL in seconds; smaller TTLs are raised to it. It is longer than an election, so
    /// that a lease does not expire only because the leader was lost.
    pub ttl_min_s: i64,
    /// The election timeout. A promotion adds twice this to the TTL of a lease without a
    /// checkpoint, because a partitioned former leader can keep renewing the lease for that long.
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
    /// When each lease must next be checked for expiry or a periodic checkpoint; empty except on
    /// the leader. Each lease has one entry, which may be earlier than necessary. A renewal does
    /// not move the entry, because most leases are renewed many times before they expire.
    schedule: LeaseSchedule,
    /// The leases from earlier terms that are checkpointed until a keep-alive arrives.
    inherited: InheritedLeases,
    in_flight: InFlightCheckpoints,
    term_lengths: TermLengths,
    /// The end of the grace period after a promotion, in which a former leader may still be
    /// renewing leases.
    grace_until: Time,
    /// Whether this member is the leader, which alone tracks expiry.
    is_leader: bool,
    /// The earliest time of the next expiry round.
    next_expiry_round: Time,
    /// The last period in which this member could not renew leases.
    pause: Option<RenewalPause>,
    effects: VecDeque<Effect>,
}

/// A command for the leader to propose.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Effect {
    /// Store the remaining times of these leases, so that the next leader does not restart their
    /// full TTL. A time of 0 removes the checkpoint. These commands must enter the log in order, at
    /// most once, and only in the current term. Any of them may be lost.
    Checkpoint(Vec<(LeaseId, i64)>),
    /// Revoke these leases.
    Expire(Vec<LeaseId>),
}

/// The result of a keep-alive.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RenewalOutcome {
    /// The lease is past its deadline and will be revoked. Respond to the request after the
    /// revocation is applied.
    Expired,
    /// This member is not the leader. Send the request to the leader.
    NotPrimary,
    /// The lease has a checkpoint, or one is in flight. The next leader would use that checkpoint
    /// despite the renewal, so the lessor emits a command to remove it. Retry once that is applied.
    NeedsCheckpoint,
    /// The lease was renewed for its full TTL.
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
    /// The remaining seconds at the last checkpoint, or 0 if the lease has no checkpoint.
    remaining_s: i64,
    /// When the lease expires. Valid only on the leader.
    deadline: Time,
    /// Valid only on the leader.
    origin: LeaseOrigin,
    /// When the next periodic checkpoint is due. `None` if periodic checkpoints are disabled, or
    /// too little time is left.
    checkpoint_at: Option<Time>,
    /// The time of this lease's entry in the schedule, if it has one.
    check_at: Option<Time>,
}

/// How the current leader came to hold a lease.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum LeaseOrigin {
    /// It was granted in this term.
    Granted,
    /// It existed at the promotion, and no keep-alive has arrived since.
    Inherited,
    /// It existed at the promotion, and a keep-alive has arrived since.
    InheritedAndRenewed,
}

/// A period in which keep-alives could not be processed. A lease whose deadline is after `from` can
/// still be renewed until `until`.
#[derive(Clone, Copy, Debug)]
struct RenewalPause {
    from: Time,
    until: Time,
}

impl Lessor {
    /// Creates a lessor without leases, for a member that is not the leader.
    #[must_use]
    pub fn new(config: Config) -> Self {
        Self {
            config,
            leases: BTreeMap::new(),
            schedule: LeaseSchedule::default(),
            inherited: InheritedLeases::default(),
            in_flight: InFlightCheckpoints::default(),
            term_lengths: TermLengths::default(),
            grace_until: Time::ZERO,
            is_leader: false,
            next_expiry_round: Time::ZERO,
            pause: None,
            effects: VecDeque::new(),
        }
    }

    /// Adds a stored lease when the member starts. The configured minimum may have changed since
    /// the lease was stored, so a smaller TTL is raised to it.
    pub fn restore(&mut self, record: LeaseRecord) {
        assert!(!self.is_leader, "leases must be restored before this member is promoted");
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
    /// Returns [`LeaseRefusal::TtlTooLarge`] if the TTL exceeds [`TTL_MAX_S`], and
    /// [`LeaseRefusal::Exists`] if the ID is in use.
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
    /// Returns [`LeaseRefusal::NotFound`] if the lease does not exist.
    pub fn revoke(&mut self, id: LeaseId) -> Result<(), LeaseRefusal> {
        let lease = self.leases.remove(&id).ok_or(LeaseRefusal::NotFound)?;
        if let Some(check_at) = lease.check_at {
            self.schedule.remove(check_at, id);
        }
        self.inherited.remove(id);
        self.in_flight.record_revoked(id, self.leases.len());
        Ok(())
    }

    /// Applies a checkpoint command; a `remaining_s` of 0 removes the checkpoint. Returns the
    /// record to persist, or `None` if the lease has been revoked in the meantime.
    pub fn checkpoint(&mut self, now: Time, id: LeaseId, remaining_s: i64) -> Option<LeaseRecord> {
        self.in_flight.record_applied(id, remaining_s);
        self.set_checkpoint(now, id, remaining_s)
    }

    /// Removes the checkpoints of all leases. Deadlines are unchanged, and emitted commands still
    /// count as in flight.
    pub fn remove_checkpoints(&mut self, now: Time) {
        let checkpointed = self.leases.iter().filter(|(_, lease)| lease.remaining_s != 0);
        let ids: Vec<LeaseId> = checkpointed.map(|(id, _)| *id).collect();
        for id in ids {
            self.set_checkpoint(now, id, 0);
        }
    }

    /// Records that this member is applying the first entry of a new term.
    pub fn begin_term(&mut self, now: Time) {
        self.term_lengths.begin_term(now);
    }

    /// Starts tracking expiry, because this member has become the leader. Each lease gets its
    /// checkpointed remaining time or, without a checkpoint, its full TTL plus two election
    /// timeouts.
    pub fn promote(&mut self, now: Time) {
        self.demote();
        self.is_leader = true;
        self.grace_until = now + self.config.grace_period();
        let mut checkpointed = Vec::new();
        let mut restarted = Vec::new();
        for (id, lease) in &self.leases {
            let time_left = seconds(
                lease.ttl_after_failover_s() / if injected_bug!(LeaseShortened) { 2 } else { 1 },
            );
            // A checkpointed lease needs no grace period, because no leader can renew it while the
            // checkpoint exists.
            if lease.remaining_s > 0 {
                checkpointed.push((now + time_left, *id));
            } else {
                restarted.push((self.grace_until + time_left, *id));
            }
        }
        // Only the deadlines of leases without a checkpoint are spread. Spreading postpones
        // deadlines. If it applied to checkpointed leases, every new leader would postpone a dead
        // client's lease again, and so undo the checkpoint.
        if restarted.len() >= SPREAD_LEASES_MIN {
            restarted.sort_unstable();
            spread_deadlines(&mut restarted);
        }
        for (deadline, id) in checkpointed.into_iter().chain(restarted) {
            let lease = self.leases.get_mut(&id).expect("the IDs come from `self.leases`");
            lease.deadline = deadline;
            lease.origin = LeaseOrigin::Inherited;
            lease.checkpoint_at = self.config.next_checkpoint(now, lease.ttl_after_failover_s());
            self.schedule_check(id);
        }
    }

    /// Starts checkpointing the leases that the previous leader may not have led long enough to
    /// expire. They are checkpointed after 1, 2, 4, 8 … seconds, until a keep-alive arrives for
    /// them. Long leases are checkpointed less often.
    ///
    /// Call this directly after a promotion, and only if every member removes a lease's checkpoint
    /// before renewing it.
    pub fn checkpoint_inherited(&mut self, now: Time) {
        assert!(self.is_leader, "only the leader checkpoints leases");
        // The previous term's length includes the election, which can take two timeouts.
        let election_duration_max = self.config.election_timeout.saturating_mul(2);
        let previous_tenure = self.term_lengths.previous().saturating_sub(election_duration_max);
        let ids = self
            .leases
            .iter()
            .filter(|(_, lease)| {
                lease.remaining_s > 0 || previous_tenure < lease.deadline.since(now)
            })
            .map(|(id, _)| *id);
        self.inherited = InheritedLeases::new(now, ids.collect());
    }

    /// Stops the checkpoints that [`checkpoint_inherited`](Self::checkpoint_inherited) started.
    pub fn stop_inherited_checkpoints(&mut self) {
        self.inherited = InheritedLeases::default();
    }

    /// Takes over the in-flight commands of `previous`, which may still be applied. Call this after
    /// the promotion if this lessor replaces another one within a term.
    pub fn continue_term_of(&mut self, previous: &Self) {
        self.in_flight.clone_from(&previous.in_flight);
    }

    /// Stops tracking expiry, because this member has lost the leadership.
    pub fn demote(&mut self) {
        self.is_leader = false;
        self.schedule.clear();
        self.effects.clear();
        self.stop_inherited_checkpoints();
        self.in_flight = InFlightCheckpoints::default();
        for lease in self.leases.values_mut() {
            lease.check_at = None;
        }
    }

    /// Records that this member could not process keep-alives between `from` and `to`. A lease
    /// whose deadline passed in that period can be renewed until one election timeout after `to`,
    /// so that the queued keep-alives are not too late.
    pub fn record_pause(&mut self, from: Time, to: Time) {
        // If this pause starts before the previous pause's `until`, merge the two. Otherwise,
        // leases whose deadlines passed in the previous pause would lose their remaining time to be
        // renewed.
        let ongoing = self.pause.filter(|pause| from < pause.until);
        let from = ongoing.map_or(from, |pause| pause.from);
        let until = to + self.config.election_timeout;
        self.pause = Some(RenewalPause { from, until });
        // No lease may be revoked while it can still be renewed.
        self.next_expiry_round = self.next_expiry_round.max(until);
    }

    /// Returns whether this member is the leader, which alone tracks expiry.
    #[must_use]
    pub fn is_primary(&self) -> bool {
        self.is_leader
    }

    /// Handles a keep-alive.
    pub fn renew(&mut self, now: Time, id: LeaseId) -> RenewalOutcome {
        if !self.is_leader {
            return RenewalOutcome::NotPrimary;
        }
        let pause = self.pause.filter(|pause| now < pause.until);
        let Some(lease) = self.leases.get_mut(&id) else {
            return RenewalOutcome::Unknown;
        };
        if lease.deadline <= now && pause.is_none_or(|pause| lease.deadline <= pause.from) {
            // The keep-alive's stream is blocked until the lease is revoked, so move the lease to
            // the front of the expiry queue.
            if lease.check_at.is_some_and(|check_at| check_at <= now) {
                self.schedule_at(id, Time::ZERO);
            }
            return RenewalOutcome::Expired;
        }
        if lease.origin == LeaseOrigin::Inherited {
            lease.origin = LeaseOrigin::InheritedAndRenewed;
            self.inherited.remove(id);
        }
        // During the grace period, a former leader may still acknowledge keep-alives for an
        // inherited lease. So the new TTL starts no earlier than the end of that period.
        let ttl_start =
            if lease.origin == LeaseOrigin::Granted { now } else { now.max(self.grace_until) };
        // Extend the deadline even if the response has to wait, because the keep-alive arrived in
        // time.
        lease.deadline = ttl_start + seconds(lease.ttl_s);
        let LeaseState { ttl_s, remaining_s, deadline, check_at, .. } = *lease;
        // Reschedule the lease's check only if it would come after the new deadline. A check that
        // comes too early simply schedules another one.
        if check_at.is_some_and(|check_at| check_at > deadline) {
            self.schedule_check(id);
        }
        let is_in_flight =
            self.in_flight.has_checkpoint(id) && !injected_bug!(CheckpointAfterRenewal);
        if remaining_s > 0 || is_in_flight {
            self.in_flight.request_removal(now, id);
            return RenewalOutcome::NeedsCheckpoint;
        }
        RenewalOutcome::Renewed { ttl_s }
    }

    /// Returns the remaining time of a lease, or `None` if it does not exist.
    ///
    /// A member that is not the leader has no deadlines, and returns the full TTL.
    #[must_use]
    pub fn remaining(&self, now: Time, id: LeaseId) -> Option<RemainingTtl> {
        let lease = self.leases.get(&id)?;
        let remaining_s = match lease.origin {
            _ if !self.is_leader => lease.ttl_s,
            LeaseOrigin::Granted | LeaseOrigin::Inherited => seconds_until(lease.deadline, now),
            // Hide the grace period: as in etcd, a renewed lease reports no more than its TTL.
            LeaseOrigin::InheritedAndRenewed => seconds_until(lease.deadline, now).min(lease.ttl_s),
        };
        Some(RemainingTtl { remaining_s, ttl_s: lease.ttl_s })
    }

    /// Returns the persistent record of a lease.
    #[must_use]
    pub fn record(&self, id: LeaseId) -> Option<LeaseRecord> {
        let lease = self.leases.get(&id)?;
        Some(LeaseRecord { id, ttl_s: lease.ttl_s, remaining_s: lease.remaining_s })
    }

    /// Returns the number of leases.
    #[must_use]
    pub fn count(&self) -> usize {
        self.leases.len()
    }

    /// Returns all lease IDs, ordered by deadline on the leader and by ID on other members.
    #[must_use]
    pub fn ids(&self) -> Vec<LeaseId> {
        let mut ids: Vec<LeaseId> = self.leases.keys().copied().collect();
        if self.is_leader {
            ids.sort_by_key(|id| self.leases[id].deadline);
        }
        ids
    }

    /// Returns when [`handle_timeout`](Self::handle_timeout) must be called next.
    #[must_use]
    pub fn deadline(&self) -> Option<Time> {
        let scheduled = self.schedule.next_due().map(|first| first.max(self.next_expiry_round));
        [scheduled, self.in_flight.deadline(), self.inherited.deadline()]
            .into_iter()
            .flatten()
            .min()
    }

    /// Emits the revocations, checkpoints and checkpoint removals that are due.
    pub fn handle_timeout(&mut self, now: Time) {
        if !self.is_leader {
            return;
        }
        // Keep-alives wait for checkpoint removals, so removals are retried sooner than
        // revocations.
        let retry_at = now + self.config.retry.min(self.config.election_timeout);
        let stored_s = |id: LeaseId| self.leases.get(&id).map(|lease| lease.remaining_s);
        let removals = self.in_flight.take_due_removals(now, retry_at, stored_s);
        self.emit_checkpoints(removals);
        if now >= self.next_expiry_round {
            self.check_scheduled(now);
        }
        let mut checkpoints =
            self.inherited.take_due_checkpoints(now, |id| self.leases[&id].remaining_ceil_s(now));
        checkpoints.retain(|(id, _)| self.in_flight.try_start_checkpoint(*id));
        self.emit_checkpoints(checkpoints);
    }

    /// Returns the next command to propose.
    pub fn poll(&mut self) -> Option<Effect> {
        self.effects.pop_front()
    }

    /// Runs one round of expiry and periodic checkpoints.
    fn check_scheduled(&mut self, now: Time) {
        let mut expired = Vec::new();
        let mut checkpoints = Vec::new();
        while expired.len() < EXPIRIES_PER_ROUND_MAX && checkpoints.len() < CHECKPOINTS_MAX {
            let Some(id) = self.schedule.pop_due(now) else {
                break;
            };
            let lease = self.leases.get_mut(&id).expect("a scheduled lease must exist");
            lease.check_at = None;
            if lease.deadline <= now {
                expired.push(id);
                // Schedule a retry, because the revoke proposal may be lost, for example in a
                // leader change.
                self.schedule_at(id, now + self.config.retry);
                continue;
            }
            if let Some(remaining_s) = self.take_due_checkpoint(now, id) {
                checkpoints.push((id, remaining_s));
            }
            self.schedule_check(id);
        }
        if !expired.is_empty() {
            self.next_expiry_round = now + EXPIRY_ROUND_INTERVAL;
            self.effects.push_back(Effect::Expire(expired));
        }
        self.emit_checkpoints(checkpoints);
    }

    fn set_checkpoint(&mut self, now: Time, id: LeaseId, remaining_s: i64) -> Option<LeaseRecord> {
        let lease = self.leases.get_mut(&id)?;
        lease.remaining_s = remaining_s;
        lease.checkpoint_at = self.config.next_checkpoint(now, lease.ttl_after_failover_s());
        if self.is_leader && self.config.checkpoint_every.is_some() {
            self.schedule_check(id);
        }
        self.record(id)
    }

    fn emit_checkpoints(&mut self, checkpoints: Vec<(LeaseId, i64)>) {
        if !checkpoints.is_empty() {
            debug_assert!(
                checkpoints.len() <= CHECKPOINTS_MAX,
                "too many checkpoints in one command: {}",
                checkpoints.len()
            );
            self.effects.push_back(Effect::Checkpoint(checkpoints));
        }
    }

    fn insert(&mut self, now: Time, id: LeaseId, ttl_s: i64) {
        let deadline = now + seconds(ttl_s);
        let checkpoint_at = self.config.next_checkpoint(now, ttl_s);
        let origin = LeaseOrigin::Granted;
        let lease =
            LeaseState { ttl_s, remaining_s: 0, deadline, origin, checkpoint_at, check_at: None };
        self.leases.insert(id, lease);
        if self.is_leader {
            self.schedule_check(id);
        }
        // An in-flight checkpoint of a revoked lease with the same ID would shorten the new lease.
        if self.in_flight.has_checkpoint(id) {
            self.in_flight.request_removal(now, id);
        }
    }

    /// Returns the lease's remaining time, rounded up, if a periodic checkpoint is due. Returns
    /// `None` if the full TTL is left, because a checkpoint would then change nothing.
    fn take_due_checkpoint(&mut self, now: Time, id: LeaseId) -> Option<i64> {
        let interval = self.config.checkpoint_every?;
        let lease = self.leases.get_mut(&id)?;
        if lease.checkpoint_at? > now {
            return None;
        }
        lease.checkpoint_at = Some(now + interval);
        let remaining_s = lease.remaining_ceil_s(now);
        (remaining_s < lease.ttl_s && self.in_flight.try_start_checkpoint(id))
            .then_some(remaining_s)
    }

    /// Schedules the next check of the lease, for its checkpoint or its deadline.
    fn schedule_check(&mut self, id: LeaseId) {
        let lease = &self.leases[&id];
        let at = lease.checkpoint_at.map_or(lease.deadline, |at| at.min(lease.deadline));
        self.schedule_at(id, at);
    }

    fn schedule_at(&mut self, id: LeaseId, at: Time) {
        let lease = self.leases.get_mut(&id).expect("a scheduled lease must exist");
        debug_assert!(
            self.is_leader,
            "only the leader schedules leases, but {id:?} is due at {at:?}"
        );
        if let Some(previous) = lease.check_at.replace(at) {
            self.schedule.remove(previous, id);
        }
        self.schedule.insert(at, id);
    }
}

impl Config {
    /// Returns how long a partitioned leader can keep renewing leases. It checks its quorum once
    /// per election timeout, and the first check after the partition can still succeed.
    fn grace_period(&self) -> Duration {
        self.election_timeout.saturating_mul(2)
    }

    /// Returns when to checkpoint a lease with `left_s` seconds left. Returns `None` if at most one
    /// checkpoint interval is left. Such a checkpoint would gain little, because a leader change
    /// extends the lease only slightly. It would also cost a log entry at the next renewal, which
    /// must remove it.
    fn next_checkpoint(&self, now: Time, left_s: i64) -> Option<Time> {
        let interval = self.checkpoint_every?;
        (seconds(left_s) > interval).then_some(now + interval)
    }
}

impl LeaseState {
    /// Returns the seconds until the deadline, for a checkpoint. Rounds up, because the next leader
    /// must not expire the lease early.
    fn remaining_ceil_s(&self, now: Time) -> i64 {
        let time_left = self.deadline.since(now);
        floor_secs(time_left).saturating_add(i64::from(time_left.subsec_nanos() > 0))
    }

    /// Returns the time that a new leader would give the lease, excluding the grace period.
    fn ttl_after_failover_s(&self) -> i64 {
        if self.remaining_s > 0 { self.remaining_s } else { self.ttl_s }
    }
}

/// Postpones deadlines so that at most [`DEADLINES_PER_SECOND_MAX`] fall within any second.
/// `deadlines` must be sorted.
fn spread_deadlines(deadlines: &mut [(Time, LeaseId)]) {
    debug_assert!(deadlines.is_sorted(), "the deadlines must be sorted");
    for position in DEADLINES_PER_SECOND_MAX..deadlines.len() {
        let earliest = deadlines[position - DEADLINES_PER_SECOND_MAX].0 + Duration::from_secs(1);
        deadlines[position].0 = deadlines[position].0.max(earliest);
    }
}

/// Converts a TTL to a duration. A TTL is always positive, because grants raise it to the minimum,
/// and at most [`TTL_MAX_S`].
fn seconds(ttl_s: i64) -> Duration {
    Duration::from_secs(ttl_s.unsigned_abs())
}

fn floor_secs(span: Duration) -> i64 {
    i64::try_from(span.as_secs()).unwrap_or(i64::MAX)
}

/// Returns the seconds from `now` to the deadline, rounded down. The result is negative if the
/// deadline has passed.
fn seconds_until(deadline: Time, now: Time) -> i64 {
    if deadline >= now {
        return floor_secs(deadline.since(now));
    }
    let overdue_by = now.since(deadline);
    -floor_secs(overdue_by) - i64::from(overdue_by.subsec_nanos() > 0)
}
