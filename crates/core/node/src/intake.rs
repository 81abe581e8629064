//! Admission control for the Raft log: the [`Intake`] keeps commands out of the log while the
//! member's disk is nearly full.

use alloc::vec::Vec;

use bytes::Bytes;
use consensus::{Body, Message};
use units::{Entry, EntryKind, Index, Position, Term};

use crate::disk_budget::{LogDiskBudget, disk_bytes};

/// How many bytes of commands from earlier terms a member still accepts while its intake is closed.
/// Other members accepted those commands before their own disks filled up. The intake closes while
/// some space is still free, and this limit is a fraction of that space.
const OLD_TERM_BYTES_MAX: usize = 16 << 20;

/// Whether this member's log accepts new commands. The intake closes when disk space runs out.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Intake {
    /// Commands are not accepted. Client proposals are rejected. Forwarded proposals, and commands
    /// replicated by a leader, are dropped as if the network had lost them. A leader notifies its
    /// followers, so that they reject proposals too. Votes, heartbeats and reads continue. So do
    /// configuration changes, because a membership change may solve the problem.
    Closed,
    /// Commands are accepted.
    #[default]
    Open,
}

/// Filters peer messages: while the [`Intake`] is closed, it removes their commands or drops them.
#[derive(Debug)]
pub(crate) struct LogAdmission {
    /// The intake as set by the node's caller.
    intake: Intake,
    /// The intake is also closed while this budget is exhausted.
    pub(crate) budget: LogDiskBudget,
    /// Whether entries were dropped from the leader's last non-empty append.
    has_dropped_entries: bool,
    /// How many more bytes of commands from earlier terms may be accepted while the intake is
    /// closed.
    old_term_bytes_left: usize,
    /// How many more bytes fit into the log while the intake is closed. An entry that does not fit
    /// would block the log, and with it this member's votes.
    log_room_bytes: u64,
    /// The end of the log at the last report of its room, if the whole log was persisted then.
    persisted_end: Option<Position>,
}

impl LogAdmission {
    pub(crate) fn open() -> Self {
        let intake = Intake::Open;
        let budget = LogDiskBudget::unlimited();
        Self {
            intake,
            budget,
            has_dropped_entries: false,
            old_term_bytes_left: OLD_TERM_BYTES_MAX,
            log_room_bytes: u64::MAX,
            persisted_end: None,
        }
    }

    pub(crate) fn intake(&self) -> Intake {
        if self.budget.is_exhausted() { Intake::Closed } else { self.intake }
    }

    pub(crate) fn is_closed(&self) -> bool {
        self.intake() == Intake::Closed
    }

    /// Returns whether this member is dropping entries, and so cannot catch up until the intake
    /// opens.
    pub(crate) fn is_stalled(&self) -> bool {
        self.has_dropped_entries && self.is_closed()
    }

    pub(crate) fn set_intake(&mut self, intake: Intake) {
        self.intake = intake;
        if intake == Intake::Open {
            self.old_term_bytes_left = OLD_TERM_BYTES_MAX;
        }
    }

    /// Takes a measurement of the log's room. `last` is the end of the log, which is durable up to
    /// `persisted`.
    ///
    /// A measurement misses the entries that were still on their way to the disk. So it may raise
    /// the room only if the whole log was already persisted when the previous one arrived.
    pub(crate) fn set_log_room(&mut self, bytes: u64, last: Position, persisted: Index) {
        let is_complete = self.persisted_end == Some(last);
        self.log_room_bytes = if is_complete { bytes } else { bytes.min(self.log_room_bytes) };
        self.persisted_end = (persisted >= last.index).then_some(last);
    }

    /// Removes the entries that must not enter the log from a peer's message. Returns `None` if the
    /// whole message must be dropped.
    pub(crate) fn admit(&mut self, message: Message) -> Option<Message> {
        if self.is_closed() {
            return self.filter_while_closed(message);
        }
        match &message.body {
            Body::Append { entries, .. } => {
                self.has_dropped_entries &= entries.is_empty();
                entries.iter().for_each(|entry| self.budget.spend(&entry.data));
            }
            Body::Propose { entries } => {
                entries.iter().for_each(|(_, data)| self.budget.spend(data));
            }
            _ => {}
        }
        Some(message)
    }

    /// Truncates entries from a journal at the first one that must not enter the local log. `term`
    /// is the leader's term. Without a leader, all entries count as belonging to earlier terms.
    pub(crate) fn admit_journal_entries(&mut self, entries: &mut Vec<Entry>, term: Option<Term>) {
        if entries.is_empty() {
            return;
        }
        let term = term.or(Some(Term(u64::MAX)));
        let mut first_rejected = None;
        if self.is_closed() {
            first_rejected = entries.iter().position(|entry| !self.try_admit_entry(entry, term));
        } else {
            entries.iter().for_each(|entry| self.budget.spend(&entry.data));
        }
        self.has_dropped_entries = first_rejected.is_some();
        entries.truncate(first_rejected.unwrap_or(entries.len()));
    }

    fn filter_while_closed(&mut self, mut message: Message) -> Option<Message> {
        let term = message.term;
        match &mut message.body {
            Body::Append { entries, .. } => {
                let sent_count = entries.len();
                let first_rejected =
                    entries.iter().position(|entry| !self.try_admit_entry(entry, term));
                // Truncating is safe, because the leader could have sent a shorter message. If no
                // entry remains, drop the message. Otherwise it would be acknowledged, and the
                // leader would resend the same entries immediately.
                entries.truncate(first_rejected.unwrap_or(sent_count));
                if sent_count > 0 {
                    self.has_dropped_entries = first_rejected.is_some();
                }
                if sent_count > 0 && entries.is_empty() {
                    return None;
                }
            }
            Body::Propose { entries } if entries.iter().any(is_command) => return None,
            // A leader must be able to accept commands, so decline the leadership transfer.
            Body::TimeoutNow => return None,
            _ => {}
        }
        Some(message)
    }

    /// Decides whether an entry from the leader of `term` may enter the log while the intake is
    /// closed. Commands from earlier terms may, up to a limit: they precede the leader's initial
    /// empty entry, and no read can be served until that entry commits.
    fn try_admit_entry(&mut self, entry: &Entry, term: Option<Term>) -> bool {
        if entry.kind != EntryKind::Normal || entry.data.is_empty() {
            return true;
        }
        let bytes_left = self.old_term_bytes_left.checked_sub(entry.data.len());
        let room_left = self.log_room_bytes.checked_sub(disk_bytes(&entry.data));
        match bytes_left.zip(room_left).filter(|_| Some(entry.term) < term) {
            Some(left) => {
                (self.old_term_bytes_left, self.log_room_bytes) = left;
                true
            }
            None => false,
        }
    }
}

fn is_command((kind, _): &(EntryKind, Bytes)) -> bool {
    *kind == EntryKind::Normal
}

#[cfg(test)]
mod tests {
    use alloc::vec;

    use super::*;

    #[test]
    fn a_measurement_that_may_miss_an_accepted_entry_does_not_raise_the_room() {
        let data = vec![0; 600].into();
        let entry = Entry { kind: EntryKind::Normal, term: Term(1), index: Index(2), data };
        let end = |index| Position { term: Term(1), index: Index(index) };
        let mut admission = LogAdmission::open();
        let mut admits_after_measuring = |last, persisted| {
            admission.set_log_room(1_000, end(last), Index(persisted));
            admission.try_admit_entry(&entry, Some(Term(2)))
        };
        assert!(admits_after_measuring(1, 1));
        assert!(!admits_after_measuring(2, 1));
        // This measurement may have been taken just before the entry was persisted.
        assert!(!admits_after_measuring(2, 2));
        assert!(admits_after_measuring(2, 2));
    }
}
