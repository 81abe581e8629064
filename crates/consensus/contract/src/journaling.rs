//! Effects and events for consensus that is backed by a journal: an external log, such as one in
//! PostgreSQL, that orders and stores the entries in place of a Raft quorum.

use alloc::vec::Vec;

use journal::{Checkpoint, JournalResponse, Request, RequestTicket};
use units::{Entry, Index, Position, Term};

/// An effect of [`Consensus::poll_journal`](crate::Consensus::poll_journal).
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum JournalEffect {
    /// Send the request to the journal, and report [`JournalEvent::Answered`] exactly once. At most
    /// one call is in flight.
    Call {
        /// Identifies the call.
        ticket: RequestTicket,
        /// The request to send.
        request: Request,
    },
    /// Download the checkpoint, because the journal no longer has the next entry. Deliver the
    /// checkpoint in the same way as a Raft snapshot, with this member as both sender and
    /// recipient. Then report [`JournalEvent::Fetched`], even after a failure. At most one download
    /// is in flight.
    Fetch(Checkpoint),
    /// Stop the member immediately, because the journal has lost data. The consensus implementation
    /// takes no further action.
    Stop(Loss),
}

/// The result of a [`JournalEffect`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum JournalEvent {
    /// A [`JournalEffect::Call`] has completed.
    Answered {
        /// The ID of the call that has completed.
        ticket: RequestTicket,
        /// The journal's response.
        answer: JournalResponse,
    },
    /// A [`JournalEffect::Fetch`] has finished: the checkpoint was delivered, or could not be read.
    Fetched,
}

impl JournalEvent {
    /// Returns the entries if this event is the response to a successful read. The owner may drop
    /// entries from the end if it lacks the memory for them.
    pub fn entries_mut(&mut self) -> Option<&mut Vec<Entry>> {
        match self {
            Self::Answered { answer: JournalResponse::Read(Ok(Some(page))), .. } => {
                Some(&mut page.entries)
            }
            _ => None,
        }
    }
}

/// Evidence that the journal has lost acknowledged entries.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum Loss {
    /// The cluster is missing from the journal, or has a different ID.
    #[error("the cluster was deleted from the journal, or created again")]
    Cluster,
    /// The journal's entries conflict with this member's.
    #[error(
        "this member has entry {} of term {}, but the journal has another history",
        .known.index,
        .known.term
    )]
    History {
        /// An entry that this member knows to be committed.
        known: Position,
    },
    /// The journal ends before an entry that it has acknowledged.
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
