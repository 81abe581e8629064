//! Requests and responses that represent calls to the journal.
//!
//! The consensus state machine does no I/O. It emits a [`Request`], and its driver executes the
//! request and passes the response back.

use units::{Index, NodeId, Term};

use crate::{Batch, Error, Fault, Fence, Head, Journal, Page};

/// A request ID. Each request has a higher ID than the previous one.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct RequestTicket(pub u64);

/// A call to a [`Journal`] method.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Request {
    /// Starts a new term with [`Journal::acquire`].
    Acquire {
        /// The journal's metadata record as it was last read. The call fails if it has changed.
        seen: Head,
        /// The new term.
        term: Term,
        /// The leader of the new term.
        leader: NodeId,
    },
    /// Appends entries with [`Journal::append`].
    Append {
        /// The leader's fencing token.
        fence: Fence,
        /// The entries.
        batch: Batch,
    },
    /// Reads entries and metadata with [`Journal::read`].
    Read {
        /// The index of the first entry to read.
        first: Index,
        /// The first term whose leader record ([`Reign`](crate::Reign)) is returned.
        since: Term,
        /// The size after which no further batch is read.
        bytes_max: usize,
    },
}

/// The result of a [`Request`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum JournalResponse {
    /// The result of a read.
    Read(Result<Option<Page>, Fault>),
    /// The result of [`Request::Acquire`] or [`Request::Append`].
    Written(Result<Head, Error>),
}

impl Request {
    /// Executes the call on `journal`.
    #[must_use]
    pub fn execute(&self, journal: &mut dyn Journal) -> JournalResponse {
        match self {
            Self::Acquire { seen, term, leader } => {
                JournalResponse::Written(journal.acquire(seen, *term, *leader))
            }
            Self::Append { fence, batch } => {
                JournalResponse::Written(journal.append(*fence, batch))
            }
            Self::Read { first, since, bytes_max } => {
                JournalResponse::Read(journal.read(*first, *since, *bytes_max))
            }
        }
    }
}
