//! Restricts what enters the log of a member whose disk is nearly full.

use alloc::vec::Vec;

use bytes::Bytes;
use consensus::{Body, Message};
use units::{Entry, EntryKind, Term};

use crate::disk_budget::LogDiskBudget;

/// Bytes of commands from earlier terms that a closed member still accepts. Other members accepted
/// these commands before they were closed too. The limit is a fraction of the space that is left on
/// a disk that counts as full.
const OLD_TERM_BYTES_MAX: usize = 16 << 20;

/// Whether commands may enter this member's log.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Intake {
    /// Commands may not enter. Proposals of clients are refused. Forwarded proposals and entries
    /// with commands from a leader are dropped, as if they were lost in the network. A leader tells
    /// its followers, so that these refuse proposals too. Votes, heartbeats, reads and
    /// configuration changes continue, because a configuration change may solve the problem.
    Closed,
    /// Commands may enter.
    #[default]
    Open,
}

/// While the [`Intake`] is closed, removes commands from peers' messages, or drops the messages.
#[derive(Debug)]
pub(crate) struct LogAdmission {
    /// The intake that the node's owner has set.
    intake: Intake,
    /// The intake is also closed while this is used up.
    pub(crate) budget: LogDiskBudget,
    /// Whether entries of the leader's last message with entries were dropped.
    has_dropped_entries: bool,
    /// Bytes of commands from earlier terms that may still enter while commands may not.
    old_term_bytes_left: usize,
}

impl LogAdmission {
    pub(crate) fn open() -> Self {
        let (intake, budget) = (Intake::Open, LogDiskBudget::unlimited());
        Self { intake, budget, has_dropped_entries: false, old_term_bytes_left: OLD_TERM_BYTES_MAX }
    }

    pub(crate) fn intake(&self) -> Intake {
        if self.budget.is_exhausted() { Intake::Closed } else { self.intake }
    }

    pub(crate) fn is_closed(&self) -> bool {
        self.intake() == Intake::Closed
    }

    /// Whether this member falls behind its leader until the intake opens.
    pub(crate) fn is_stalled(&self) -> bool {
        self.has_dropped_entries && self.is_closed()
    }

    pub(crate) fn set_intake(&mut self, intake: Intake) {
        self.intake = intake;
        if intake == Intake::Open {
            self.old_term_bytes_left = OLD_TERM_BYTES_MAX;
        }
    }

    /// Removes from a peer's message what must not enter the log. Returns `None` if the message
    /// must be dropped.
    pub(crate) fn admit(&mut self, message: Message) -> Option<Message> {
        if self.is_closed() {
            return self.restrict(message);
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

    /// Removes from entries of a journal those that must not enter the log, and all later ones.
    /// `term` is that of the leader. Without a leader, all entries belong to earlier terms.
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

    fn restrict(&mut self, mut message: Message) -> Option<Message> {
        let term = message.term;
        match &mut message.body {
            Body::Append { entries, .. } => {
                let sent = entries.len();
                let first_rejected =
                    entries.iter().position(|entry| !self.try_admit_entry(entry, term));
                // The leader could have sent a shorter message too. But an empty one would be
                // acknowledged, and the leader would send the same entries again at once.
                entries.truncate(first_rejected.unwrap_or(sent));
                if sent > 0 {
                    self.has_dropped_entries = first_rejected.is_some();
                }
                if sent > 0 && entries.is_empty() {
                    return None;
                }
            }
            Body::Propose { entries } if entries.iter().any(is_command) => return None,
            // A leader must accept commands, so this member does not campaign.
            Body::TimeoutNow => return None,
            _ => {}
        }
        Some(message)
    }

    /// Whether an entry from the leader of this term may enter. Commands of earlier terms may, up
    /// to a limit, because they precede the empty entry that opens the leader's term, and no read
    /// is answered before that entry is committed.
    fn try_admit_entry(&mut self, entry: &Entry, term: Option<Term>) -> bool {
        if entry.kind != EntryKind::Normal || entry.data.is_empty() {
            return true;
        }
        let left = self.old_term_bytes_left.checked_sub(entry.data.len());
        match left.filter(|_| Some(entry.term) < term) {
            Some(left) => {
                self.old_term_bytes_left = left;
                true
            }
            None => false,
        }
    }
}

fn is_command((kind, _): &(EntryKind, Bytes)) -> bool {
    *kind == EntryKind::Normal
}
