//! Tracks this member's in-flight proposals until they commit, and detects those that were lost in
//! a leader change, so that the node can retry them safely.
//!
//! An *attempt* is one submission of a proposal, which is identified by its [`Ticket`]. An attempt
//! that is bound to a term yields at most one entry, and that entry has the same term (see
//! `binding.rs`). Committed entries reach the state machine without gaps, and their terms never
//! decrease. So when a member sees a committed entry of a later term, it has seen every entry of
//! the earlier term that will ever commit. An attempt that was not among them is lost, and its
//! proposal can be retried. A snapshot skips entries, so it leaves the outcome unknown.
//!
//! It is always safe to stop tracking a proposal: the proposal is then simply not retried.

use alloc::collections::{BTreeMap, BTreeSet, VecDeque};
use alloc::vec::Vec;
use core::ptr;
use core::time::Duration;

use consensus::FailoverTiming;
use units::{Entry, NodeId, Term, Time, injected_bug};

use crate::Ticket;
use crate::proposals::QueuedProposal;

/// The maximum number of tracked proposals. Further ones are sent but never retried. Even a busy
/// member receives fewer proposals than this while a hung leader is being replaced.
const TRACKED_MAX: usize = 65_536;

/// The maximum total size of tracked proposals. It equals the limit of the proposal queue.
const TRACKED_BYTES_MAX: usize = 64 << 20;

/// The grace period of an unbound proposal, in heartbeat intervals. It starts when an entry of a
/// later term commits. The proposal may still commit during this time, because a deposed leader
/// forwards proposals once it learns of the new leader, which takes one interval.
const UNBOUND_GRACE_HEARTBEATS: u32 = 3;

/// How many bytes at each end of a command its fingerprint covers. A command's request ID is near
/// one of its ends.
const EDGE_BYTES: usize = 64;

/// How proposals reach the leader's log.
#[derive(Clone, Copy, Debug)]
pub(crate) enum ProposalRoute {
    /// This member is the leader of `term`, and appends them itself.
    Local { term: Term },
    /// The node forwards them, and the leader appends them only in `term`.
    Bound { leader: NodeId, term: Term },
    /// Consensus forwards them during `term`, but they may also be appended in any later term.
    Unbound { term: Term },
    /// They are not tracked, because this member has no peers or failover handling is disabled.
    Untracked,
}

/// The proposals that were appended or forwarded, but not yet seen among the committed entries.
///
/// Invariants:
/// - `local` is in log order, so only its front can match the next committed entry.
/// - `fingerprints` has one element for each element of `forwarded`.
/// - `bytes` is the total payload size of `local` and `forwarded`.
#[derive(Debug)]
pub(crate) struct InflightProposals {
    /// Proposals that this member has appended as the leader.
    local: VecDeque<ProposalAttempt>,
    forwarded: BTreeMap<Ticket, (LossPolicy, ProposalAttempt)>,
    /// Indexes `forwarded` by payload. The node cannot parse commands, so it recognizes a committed
    /// proposal by its bytes.
    fingerprints: BTreeSet<(u64, Ticket)>,
    bytes: usize,
    /// The number of attempts so far.
    attempt_count: u64,
    /// The highest term of a committed entry that was seen while proposals were tracked.
    committed_term: Term,
    /// How long an unbound proposal is still awaited after its term has ended.
    grace_period: Duration,
    /// No unbound proposal times out before this time.
    deadline: Option<Time>,
}

#[derive(Debug)]
struct ProposalAttempt {
    proposal: QueuedProposal,
    term: Term,
    /// The sequence number of the attempt, so that retries keep the original order.
    sequence: u64,
}

/// What to do with a forwarded proposal that has not committed when its term ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum LossPolicy {
    Retry,
    /// Fail it with an unknown outcome. Holds the end of its grace period, which is set when its
    /// term ends.
    Fail(Option<Time>),
}

impl InflightProposals {
    pub(crate) fn new(timing: FailoverTiming) -> Self {
        Self {
            local: VecDeque::new(),
            forwarded: BTreeMap::new(),
            fingerprints: BTreeSet::new(),
            bytes: 0,
            attempt_count: 0,
            committed_term: Term(0),
            grace_period: timing.heartbeat.saturating_mul(UNBOUND_GRACE_HEARTBEATS),
            deadline: None,
        }
    }

    /// Starts tracking a proposal that was just appended or forwarded, unless a limit is reached.
    pub(crate) fn track(&mut self, route: ProposalRoute, proposal: QueuedProposal) {
        let bytes = self.bytes + proposal.payload.data().len();
        if self.local.len() + self.forwarded.len() >= TRACKED_MAX || bytes > TRACKED_BYTES_MAX {
            return;
        }
        self.attempt_count += 1;
        let sequence = self.attempt_count;
        let (policy, term) = match route {
            ProposalRoute::Local { term } => {
                self.bytes = bytes;
                return self.local.push_back(ProposalAttempt { proposal, term, sequence });
            }
            ProposalRoute::Bound { term, .. } => (LossPolicy::Retry, term),
            ProposalRoute::Unbound { term } if injected_bug!(UnboundReproposed) => {
                (LossPolicy::Retry, term)
            }
            ProposalRoute::Unbound { term } => (LossPolicy::Fail(None), term),
            ProposalRoute::Untracked => return,
        };
        let ticket = proposal.ticket;
        self.bytes = bytes;
        // This keeps the counters correct even if the node's caller reuses a ticket.
        self.remove_forwarded(ticket);
        self.fingerprints.insert((fingerprint(proposal.payload.data()), ticket));
        self.forwarded.insert(ticket, (policy, ProposalAttempt { proposal, term, sequence }));
    }

    /// Matches committed entries against the tracked proposals. Returns the proposals that can
    /// never commit, in their original order.
    pub(crate) fn observe_committed(
        &mut self,
        now: Time,
        entries: &[Entry],
    ) -> Vec<QueuedProposal> {
        let mut lost = Vec::new();
        for entry in entries {
            if self.local.is_empty() && self.forwarded.is_empty() {
                break;
            }
            self.untrack_committed(&entry.data);
            if entry.term > self.committed_term {
                self.committed_term = entry.term;
                lost.append(&mut self.remove_bound(|term| term < entry.term));
                self.start_grace_period(now);
            }
            if let Some(attempt) =
                self.local.pop_front_if(|local_attempt| local_attempt.may_match(entry))
            {
                self.bytes -= attempt.proposal.payload.data().len();
            }
        }
        debug_assert!(
            self.bytes == 0 || self.local.len() + self.forwarded.len() > 0,
            "{} bytes are counted, but no proposal is tracked",
            self.bytes
        );
        into_sorted_proposals(lost)
    }

    /// Removes and returns the proposals that may be contained in a snapshot whose last entry is
    /// from `snapshot_term`.
    pub(crate) fn take_covered_by_snapshot(&mut self, snapshot_term: Term) -> Vec<QueuedProposal> {
        let mut covered = self.remove_bound(|term| term <= snapshot_term);
        covered.append(&mut self.remove_forwarded_if(|policy, _| policy != LossPolicy::Retry));
        into_sorted_proposals(covered)
    }

    /// Removes and returns the proposals that are bound to earlier terms, although they may still
    /// commit. Retrying them is incorrect, so only a bug that the simulator injects
    /// (`units::planted`) calls this.
    pub(crate) fn take_bound_before(&mut self, current: Term) -> Vec<QueuedProposal> {
        into_sorted_proposals(self.remove_bound(|term| term < current))
    }

    /// Removes and returns the unbound proposals whose grace period has expired.
    pub(crate) fn take_overdue(&mut self, now: Time) -> Vec<QueuedProposal> {
        if self.deadline.is_none_or(|deadline| deadline > now) {
            return Vec::new();
        }
        let overdue = self.remove_forwarded_if(|policy, _| {
            policy.deadline().is_some_and(|expires_at| expires_at <= now)
        });
        self.deadline = self.forwarded.values().filter_map(|(policy, _)| policy.deadline()).min();
        into_sorted_proposals(overdue)
    }

    /// Returns when to call [`take_overdue`](Self::take_overdue) next.
    pub(crate) fn deadline(&self) -> Option<Time> {
        self.deadline
    }

    /// Stops tracking a proposal. The linear search is short, because the oldest proposals are
    /// withdrawn first.
    pub(crate) fn withdraw(&mut self, ticket: Ticket) {
        if self.remove_forwarded(ticket).is_none()
            && let Some(position) =
                self.local.iter().position(|local_attempt| local_attempt.proposal.ticket == ticket)
            && let Some(attempt) = self.local.remove(position)
        {
            self.bytes -= attempt.proposal.payload.data().len();
        }
    }

    /// Stops tracking every forwarded proposal with this payload, because any of them may be the
    /// one that has committed.
    fn untrack_committed(&mut self, data: &[u8]) {
        if self.forwarded.is_empty() {
            return;
        }
        let key = fingerprint(data);
        let mut from = Ticket(0);
        while let Some(ticket) = self
            .fingerprints
            .range((key, from)..=(key, Ticket(u64::MAX)))
            .map(|(_, ticket)| *ticket)
            .find(|ticket| self.forwarded[ticket].1.proposal.payload.data() == data)
        {
            self.remove_forwarded(ticket);
            from = ticket;
        }
    }

    /// Starts the grace period for the unbound proposals of terms that have ended.
    fn start_grace_period(&mut self, now: Time) {
        let expires_at = now + self.grace_period;
        for (policy, attempt) in self.forwarded.values_mut() {
            if *policy == LossPolicy::Fail(None) && attempt.term < self.committed_term {
                *policy = LossPolicy::Fail(Some(expires_at));
                self.deadline = self.deadline.or(Some(expires_at));
            }
        }
    }

    /// Removes the attempts that are bound to old terms. `is_old` must be monotonic: true up to
    /// some term, and false for all later ones.
    fn remove_bound(&mut self, is_old: impl Fn(Term) -> bool) -> Vec<ProposalAttempt> {
        let mut removed =
            self.remove_forwarded_if(|policy, term| policy == LossPolicy::Retry && is_old(term));
        while let Some(attempt) =
            self.local.pop_front_if(|local_attempt| is_old(local_attempt.term))
        {
            self.bytes -= attempt.proposal.payload.data().len();
            removed.push(attempt);
        }
        removed
    }

    fn remove_forwarded_if(
        &mut self,
        should_remove: impl Fn(LossPolicy, Term) -> bool,
    ) -> Vec<ProposalAttempt> {
        let matching = self
            .forwarded
            .values()
            .filter(|(policy, attempt)| should_remove(*policy, attempt.term));
        let tickets: Vec<_> = matching.map(|(_, attempt)| attempt.proposal.ticket).collect();
        tickets.into_iter().filter_map(|ticket| self.remove_forwarded(ticket)).collect()
    }

    fn remove_forwarded(&mut self, ticket: Ticket) -> Option<ProposalAttempt> {
        debug_assert_eq!(
            self.fingerprints.len(),
            self.forwarded.len(),
            "each forwarded proposal must have exactly one fingerprint"
        );
        let (_, attempt) = self.forwarded.remove(&ticket)?;
        let data = attempt.proposal.payload.data();
        self.fingerprints.remove(&(fingerprint(data), ticket));
        self.bytes -= data.len();
        Some(attempt)
    }
}

impl ProposalAttempt {
    /// Returns whether the committed entry may be the result of this local attempt. The leader may
    /// have replaced a configuration change with an empty entry.
    fn may_match(&self, entry: &Entry) -> bool {
        let payload = &self.proposal.payload;
        let proposed = payload.data();
        let committed = &*entry.data;
        // An entry usually shares its proposal's buffer, so comparing pointers avoids reading the
        // bytes.
        self.term == entry.term
            && (ptr::eq(proposed, committed)
                || proposed == committed
                || committed.is_empty() && !payload.is_command())
    }
}

impl LossPolicy {
    fn deadline(self) -> Option<Time> {
        match self {
            Self::Retry => None,
            Self::Fail(expires_at) => expires_at,
        }
    }
}

fn into_sorted_proposals(mut attempts: Vec<ProposalAttempt>) -> Vec<QueuedProposal> {
    attempts.sort_unstable_by_key(|attempt| attempt.sequence);
    attempts.into_iter().map(|attempt| attempt.proposal).collect()
}

/// Hashes the length and both ends of `data`, in constant time.
fn fingerprint(data: &[u8]) -> u64 {
    /// An odd number with well mixed bits: 2⁶⁴ divided by the golden ratio.
    const FACTOR: u64 = 0x9e37_79b9_7f4a_7c15;
    let edge = data.len().min(EDGE_BYTES);
    let chunks = data[..edge].chunks(8).chain(data[data.len() - edge..].chunks(8));
    chunks.fold(data.len() as u64, |hash, chunk| {
        let mut word = [0; 8];
        word[..chunk.len()].copy_from_slice(chunk);
        (hash ^ u64::from_le_bytes(word)).wrapping_mul(FACTOR).rotate_left(29)
    })
}

#[cfg(test)]
mod tests {
    use alloc::vec;

    use bytes::Bytes;
    use units::{EntryKind, Index};

    use super::*;
    use crate::ProposalPriority;
    use crate::proposals::ProposalPayload;

    const BOUND: ProposalRoute = ProposalRoute::Bound { leader: NodeId(2), term: Term(2) };
    const LOCAL: ProposalRoute = ProposalRoute::Local { term: Term(2) };

    fn track_all(
        route: ProposalRoute,
        commands: impl IntoIterator<Item = Bytes>,
    ) -> InflightProposals {
        let timing = FailoverTiming::new(Duration::from_millis(100), Duration::from_secs(1));
        let mut attempts = InflightProposals::new(timing);
        for (ticket, command) in (0..).map(Ticket).zip(commands) {
            let payload = ProposalPayload::Command(command);
            let priority = ProposalPriority::Normal;
            attempts
                .track(route, QueuedProposal { ticket, payload, priority, required_term: None });
        }
        attempts
    }

    fn lost_after(attempts: &mut InflightProposals, term: u64, data: Bytes) -> Vec<u64> {
        let entry = Entry { kind: EntryKind::Normal, term: Term(term), index: Index(1), data };
        let lost = attempts.observe_committed(Time::ZERO, &[entry]);
        lost.iter().map(|proposal| proposal.ticket.0).collect()
    }

    #[test]
    fn commands_with_equal_ends_are_compared_completely() {
        let command = |middle: u8| Bytes::from([&[0; 100][..], &[middle], &[0; 100]].concat());
        assert_eq!(fingerprint(&command(1)), fingerprint(&command(2)));
        let mut attempts = track_all(BOUND, [1_u8, 2, 3, 2].map(command));
        assert!(lost_after(&mut attempts, 2, command(2)).is_empty());
        assert_eq!(lost_after(&mut attempts, 3, Bytes::new()), [0, 2]);
    }

    #[test]
    fn proposals_beyond_the_limits_are_not_tracked() {
        for route in [BOUND, LOCAL] {
            for (bytes, tracked) in [(1, TRACKED_MAX), (1 << 20, TRACKED_BYTES_MAX >> 20)] {
                let command = Bytes::from(vec![0; bytes]);
                let mut attempts = track_all(route, vec![command; tracked + 1]);
                assert_eq!(lost_after(&mut attempts, 3, Bytes::new()).len(), tracked);
                assert_eq!((attempts.bytes, attempts.fingerprints.len()), (0, 0));
            }
        }
    }
}
