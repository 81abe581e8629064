//! When a member acquires a term.
//!
//! The journal decides between candidates, so there are no votes. An acquisition fails if the
//! leader has written since the head was read. These rules only keep a live leader in place.
//!
//! After the transport has reported the leader as down, a follower acquires a term if the head is
//! unchanged for four heartbeats. A leader that misses a follower's answer writes at each
//! heartbeat. So the rule needs no third member, one broken link deposes no leader, and an idle
//! leader writes only twice in an election timeout.

use core::time::Duration;

use consensus::kit::Random;
use journal::Head;
use units::{NodeId, Term, Time};

use crate::timing::JournalTiming;

/// Watches the journal's head.
#[derive(Debug)]
pub(crate) struct JournalElection {
    id: NodeId,
    timing: JournalTiming,
    random: Random,
    /// The patience with the first head after the start, if no peer could lead.
    initial_timeout: Option<Duration>,
    observed: Option<ObservedHead>,
    /// When the head was last read. `None` if it has probably changed since.
    read_at: Option<Time>,
    /// The term whose leader was reported as down, and until when the report counts.
    down_report: Option<(Term, Time)>,
    /// The term whose leader has asked this member to succeed it, and until when that counts.
    transfer_request: Option<(Term, Time)>,
    /// The latest acquisition that was requested.
    attempt: Option<(Head, Term)>,
}

#[derive(Debug)]
struct ObservedHead {
    head: Head,
    /// The leader counts as lost if the head is unchanged until then.
    expires_at: Time,
}

impl JournalElection {
    /// `voters` is the number of registered members at the start.
    pub(crate) fn new(id: NodeId, timing: JournalTiming, seed: u64, voters: usize) -> Self {
        Self {
            id,
            timing,
            // Members that are given the same seed still draw different timeouts.
            random: Random::new(seed ^ id.0),
            initial_timeout: (voters <= 1).then_some(timing.sole_voter_timeout),
            observed: None,
            read_at: None,
            down_report: None,
            transfer_request: None,
            attempt: None,
        }
    }

    /// Records a head whose history is verified. Returns whether a leader has written since the
    /// last one.
    pub(crate) fn observe(&mut self, now: Time, head: Head) -> bool {
        self.read_at = Some(now);
        if let Some(seen) = self.observed.as_mut().filter(|seen| is_unchanged(&seen.head, &head)) {
            seen.head = head;
            return false;
        }
        let initial_timeout = self.initial_timeout.take();
        let timeout = if head.leader.is_none_or(|leader| leader == self.id) {
            Duration::ZERO
        } else if is_active(self.down_report, head.term, now) {
            self.timing.leader_down_timeout
        } else {
            initial_timeout.unwrap_or_else(|| self.random.one_to_two(self.timing.election))
        };
        self.observed = Some(ObservedHead { head, expires_at: now + timeout });
        true
    }

    /// Records a message of a leader.
    pub(crate) fn record_leader_message(&mut self) {
        (self.read_at, self.down_report) = (None, None);
    }

    /// Records that the leader of the term was reported as down. Its last message came at
    /// `received_at`.
    pub(crate) fn record_leader_down(&mut self, term: Term, received_at: Time) {
        (self.observed, self.read_at) = (None, None);
        self.down_report = Some((term, received_at + self.timing.election));
    }

    /// Records that the leader of the term hands over to this member. A leader that still waits
    /// repeats that at each heartbeat.
    pub(crate) fn record_transfer_request(&mut self, now: Time, term: Term) {
        self.read_at = None;
        self.transfer_request = Some((term, now + self.timing.silence_timeout));
    }

    pub(crate) fn is_transfer_requested(&self, now: Time, term: Term) -> bool {
        is_active(self.transfer_request, term, now)
    }

    /// Whether the last head names another member as the leader.
    pub(crate) fn is_led_by_peer(&self) -> bool {
        self.observed
            .as_ref()
            .and_then(|seen| seen.head.leader)
            .is_some_and(|leader| leader != self.id)
    }

    /// Requires another read before an acquisition.
    pub(crate) fn invalidate_head(&mut self) {
        self.read_at = None;
    }

    /// When to read the head next, if no leader sends messages.
    pub(crate) fn poll_at(&self) -> Time {
        self.read_at.map_or(Time::ZERO, |at| at + self.timing.poll_interval)
    }

    /// The term of the head, and when its leader counts as lost. `None` if the head must be read
    /// first.
    pub(crate) fn expiry(&self) -> Option<(Term, Time)> {
        let seen = self.observed.as_ref().filter(|_| self.read_at.is_some())?;
        Some((seen.head.term, seen.expires_at))
    }

    /// The condition and the term of an acquisition. An earlier one may still take effect, so its
    /// term is used again only with the same condition.
    pub(crate) fn attempt(&mut self) -> Option<(Head, Term)> {
        let head = self.observed.as_ref()?.head;
        let term = match self.attempt {
            Some((earlier, term)) if is_unchanged(&earlier, &head) => term,
            Some((_, term)) => term.max(head.term).next(),
            None => head.term.next(),
        };
        self.read_at = None;
        self.attempt = Some((head, term));
        self.attempt
    }
}

/// Whether a report or an invitation applies to the term, and has not expired.
fn is_active(notice: Option<(Term, Time)>, term: Term, now: Time) -> bool {
    notice.is_some_and(|(notice_term, until)| notice_term == term && now < until)
}

/// Whether no leader has written between two heads. Checkpoints and trims do not count.
fn is_unchanged(a: &Head, b: &Head) -> bool {
    (a.term, a.leader, a.beat, a.last) == (b.term, b.leader, b.beat, b.last)
}
