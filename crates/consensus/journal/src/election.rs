//! Decides when a member tries to become leader by acquiring a new term in the journal, the
//! cluster's log in an external database.
//!
//! Acquiring a term is a compare-and-swap on the journal's head, its metadata record. It fails if
//! the leader has written since the head was read, so there are no votes. The rules here only avoid
//! deposing a live leader.
//!
//! Normally, a follower waits for the head to stay unchanged for one to two election timeouts. Once
//! the transport has reported the leader as down, the follower waits for only four heartbeat
//! intervals. A live leader still keeps its term: it notices that the follower's heartbeat
//! responses have stopped, and then writes to the journal at every heartbeat. So a single broken
//! link does not depose the leader, even without a third member, and an idle leader normally writes
//! only twice per election timeout.

use core::time::Duration;

use consensus::kit::Random;
use journal::Head;
use units::{NodeId, Term, Time};

use crate::timing::JournalTiming;

/// Tracks changes of the journal's head, to detect a failed leader.
#[derive(Debug)]
pub(crate) struct JournalElection {
    id: NodeId,
    timing: JournalTiming,
    random: Random,
    /// A shorter timeout that applies only to the first head that is read after startup. It is set
    /// if the cluster has at most one voter, so that no peer can be the leader.
    initial_timeout: Option<Duration>,
    observed: Option<ObservedHead>,
    /// When the head was last read, or `None` if it has probably changed since.
    read_at: Option<Time>,
    /// The term whose leader was reported as down, and when that report expires.
    down_report: Option<(Term, Time)>,
    /// The term whose leader asked this member to take over, and when that request expires.
    transfer_request: Option<(Term, Time)>,
    /// The expected head and the new term of the latest attempt to acquire a term.
    last_attempt: Option<(Head, Term)>,
}

#[derive(Debug)]
struct ObservedHead {
    head: Head,
    /// The leader is considered failed if the head is still unchanged at this time.
    expires_at: Time,
}

impl JournalElection {
    /// Creates the tracker for member `id`. `voter_count` is the number of voters at startup.
    pub(crate) fn new(id: NodeId, timing: JournalTiming, seed: u64, voter_count: usize) -> Self {
        Self {
            id,
            timing,
            // Mix in the ID, so that members with the same seed still draw different timeouts.
            random: Random::new(seed ^ id.0),
            initial_timeout: (voter_count <= 1).then_some(timing.sole_voter_timeout),
            observed: None,
            read_at: None,
            down_report: None,
            transfer_request: None,
            last_attempt: None,
        }
    }

    /// Records a head from a read that showed no data loss. Returns whether a leader has written
    /// since the previously observed head.
    pub(crate) fn observe(&mut self, now: Time, head: Head) -> bool {
        self.read_at = Some(now);
        if let Some(observed) =
            self.observed.as_mut().filter(|observed| is_unchanged(&observed.head, &head))
        {
            observed.head = head;
            return false;
        }
        let initial_timeout = self.initial_timeout.take();
        // There is no leader to wait for if the head names none, or names this member.
        let timeout = if head.leader.is_none_or(|leader| leader == self.id) {
            Duration::ZERO
        } else if is_notice_valid(self.down_report, head.term, now) {
            self.timing.leader_down_timeout
        } else {
            initial_timeout.unwrap_or_else(|| self.random.one_to_two(self.timing.election))
        };
        self.observed = Some(ObservedHead { head, expires_at: now + timeout });
        true
    }

    /// Records that a message from a leader has arrived.
    pub(crate) fn record_leader_message(&mut self) {
        self.read_at = None;
        self.down_report = None;
    }

    /// Records that the leader of `term` was reported as down. Its last message arrived at
    /// `received_at`.
    pub(crate) fn record_leader_down(&mut self, term: Term, received_at: Time) {
        self.observed = None;
        self.read_at = None;
        self.down_report = Some((term, received_at + self.timing.election));
    }

    /// Records that the leader of `term` is transferring leadership to this member. The leader
    /// resends the request at each heartbeat while it waits.
    pub(crate) fn record_transfer_request(&mut self, now: Time, term: Term) {
        self.read_at = None;
        self.transfer_request = Some((term, now + self.timing.silence_timeout));
    }

    pub(crate) fn is_transfer_requested(&self, now: Time, term: Term) -> bool {
        is_notice_valid(self.transfer_request, term, now)
    }

    /// Returns whether the last observed head names another member as the leader.
    pub(crate) fn is_led_by_peer(&self) -> bool {
        self.observed
            .as_ref()
            .and_then(|observed| observed.head.leader)
            .is_some_and(|leader| leader != self.id)
    }

    /// Forces another read of the head before a term is acquired.
    pub(crate) fn invalidate_head(&mut self) {
        self.read_at = None;
    }

    /// Returns when to read the head next, if no leader is sending messages.
    pub(crate) fn poll_at(&self) -> Time {
        self.read_at.map_or(Time::ZERO, |at| at + self.timing.poll_interval)
    }

    /// Returns the head's term, and the time at which its leader is considered failed. Returns
    /// `None` if the head must be read first.
    pub(crate) fn expiry(&self) -> Option<(Term, Time)> {
        let observed = self.observed.as_ref().filter(|_| self.read_at.is_some())?;
        Some((observed.head.term, observed.expires_at))
    }

    /// Starts an attempt to acquire a term, and returns the expected head and the new term. An
    /// earlier attempt whose outcome is unknown may still take effect. Its term is therefore reused
    /// only if the expected head is the same.
    pub(crate) fn start_attempt(&mut self) -> Option<(Head, Term)> {
        let head = self.observed.as_ref()?.head;
        let term = match self.last_attempt {
            Some((earlier_head, term)) if is_unchanged(&earlier_head, &head) => term,
            Some((_, term)) => term.max(head.term).next(),
            None => head.term.next(),
        };
        self.read_at = None;
        self.last_attempt = Some((head, term));
        self.last_attempt
    }
}

/// Returns whether a down report or a transfer request applies to `term`, and has not expired.
fn is_notice_valid(notice: Option<(Term, Time)>, term: Term, now: Time) -> bool {
    notice.is_some_and(|(notice_term, until)| notice_term == term && now < until)
}

/// Returns whether no leader has written between two heads. `beat` is the head's write counter.
/// Storing a checkpoint or trimming the journal does not count as a write.
fn is_unchanged(a: &Head, b: &Head) -> bool {
    (a.term, a.leader, a.beat, a.last) == (b.term, b.leader, b.beat, b.last)
}
