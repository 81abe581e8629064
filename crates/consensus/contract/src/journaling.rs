//! The effects and events of a machine that takes the order of entries from a journal.

use alloc::vec::Vec;

use journal::{Checkpoint, JournalResponse, Request, RequestTicket};
use units::{Entry, Index, Position, Term};

/// An effect of [`Consensus::poll_journal`](crate::Consensus::poll_journal).
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum JournalEffect {
    /// Call the journal, and report [`JournalEvent::Answered`] exactly once. The machine requests
    /// no other call before that.
    Call {
        /// Identifies the call.
        ticket: RequestTicket,
        /// The call.
        request: Request,
    },
    /// Read the checkpoint, because the journal no longer has the next entry. Offer it like a
    /// snapshot that this member has sent to itself, and then report [`JournalEvent::Fetched`],
    /// also if that has failed. The machine requests no other checkpoint before that.
    Fetch(Checkpoint),
    /// Stop at once. The machine does nothing more.
    Stop(Loss),
}

/// The result of a [`JournalEffect`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum JournalEvent {
    /// A call has ended.
    Answered {
        /// The ticket of the call.
        ticket: RequestTicket,
        /// Its result.
        answer: JournalResponse,
    },
    /// A checkpoint was offered, or could not be read.
    Fetched,
}

impl JournalEvent {
    /// The entries that a read has returned. The machine's owner may remove some from their end, if
    /// it has no room for them.
    pub fn entries_mut(&mut self) -> Option<&mut Vec<Entry>> {
        match self {
            Self::Answered { answer: JournalResponse::Read(Ok(Some(page))), .. } => {
                Some(&mut page.entries)
            }
            _ => None,
        }
    }
}

/// The evidence that a journal has lost entries that it had acknowledged.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum Loss {
    /// The cluster is missing, or has another ID.
    #[error("the cluster was deleted from the journal, or created again")]
    Cluster,
    /// The journal has other entries than this member.
    #[error(
        "this member has entry {} of term {}, but the journal has another history",
        .known.index,
        .known.term
    )]
    History {
        /// An entry that this member knows to be committed.
        known: Position,
    },
    /// The journal ends too early.
    #[error("entry {known} was acknowledged, but the journal ends at entry {last} of term {term}")]
    Tail {
        /// An entry that this member knows to be committed.
        known: Index,
        /// The journal's last entry.
        last: Index,
        /// The journal's term.
        term: Term,
    },
}
