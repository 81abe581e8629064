//! The calls that consensus needs, as values, so that a machine without I/O can ask for them.

use units::{Index, NodeId, Term};

use crate::{Batch, Error, Fault, Fence, Head, Journal, Page};

/// Identifies a request. Tickets ascend.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct RequestTicket(pub u64);

/// A call of [`Journal`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Request {
    /// [`Journal::acquire`].
    Acquire {
        /// The head that must be unchanged.
        seen: Head,
        /// The new term.
        term: Term,
        /// Its leader.
        leader: NodeId,
    },
    /// [`Journal::append`].
    Append {
        /// The right to write.
        fence: Fence,
        /// The entries.
        batch: Batch,
    },
    /// [`Journal::read`].
    Read {
        /// The first entry.
        first: Index,
        /// The term of the first reign.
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
    /// The result of an acquisition or an append.
    Written(Result<Head, Error>),
}

impl Request {
    /// Makes the call.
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
