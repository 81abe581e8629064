//! Responses for streams.

use alloc::sync::Arc;
use alloc::vec::Vec;

use mvcc::Changes;
use units::Revision;

use crate::WatchId;

/// One response for a stream.
#[derive(Clone, Debug)]
pub struct Response {
    /// The watcher that the response belongs to; −1 if it belongs to none, or to all watchers of
    /// the stream.
    pub id: WatchId,
    /// The store's revision, for the response header. In a response with the events of one live
    /// revision this is that revision. It is 0 in the notice that a watcher's next revision is
    /// compacted.
    pub revision: Revision,
    /// The content.
    pub body: Body,
}

/// The content of a response.
#[derive(Clone, Debug)]
pub enum Body {
    /// The client has canceled the watcher.
    Canceled,
    /// The watcher has ended because its next revision is compacted.
    Compacted {
        /// The lowest revision that can be watched.
        revision: Revision,
    },
    /// The watcher is created.
    Created,
    /// Events for the watcher.
    Events(Delivery),
    /// All events up to the response's revision have been sent.
    Progress,
    /// The watcher was not created, because the request is invalid.
    Refused(Refusal),
}

/// Events for one watcher. A change is shared by all watchers that it concerns.
#[derive(Clone, Debug)]
pub struct Delivery {
    /// In order of revisions.
    pub picked: Vec<RevisionEvents>,
    /// Whether to include the previous value of each key.
    pub previous: bool,
    /// Whether the response may be split into several messages.
    pub fragment: bool,
}

/// Events of one revision.
#[derive(Clone, Debug)]
pub struct RevisionEvents {
    /// The revision with its events. Those of other watchers may be missing.
    pub changes: Arc<Changes>,
    /// The indexes of the events that concern the watcher, ascending; `None` if all of them do.
    pub places: Option<Vec<u32>>,
}

/// Why a watcher was not created.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Refusal {
    /// The id is in use on the stream.
    DuplicateId,
    /// The range cannot contain a key.
    EmptyRange,
    /// The start revision is negative.
    NegativeStart,
}

impl Response {
    /// The number of its events.
    #[must_use]
    pub fn events(&self) -> usize {
        match &self.body {
            Body::Events(delivery) => delivery.count(),
            _ => 0,
        }
    }

    /// The bytes that the response counts while it waits in the stream's queue: roughly the memory
    /// that it uses. This is never 0, so that the number of small responses is bounded too.
    #[must_use]
    pub fn cost(&self) -> usize {
        /// A response and its place in a queue.
        const OVERHEAD: usize = 256;
        match &self.body {
            Body::Events(delivery) => OVERHEAD + delivery.bytes(),
            _ => OVERHEAD,
        }
    }
}

impl Delivery {
    /// The number of events.
    #[must_use]
    pub fn count(&self) -> usize {
        self.picked.iter().map(RevisionEvents::count).sum()
    }

    /// The memory of the events in bytes.
    #[must_use]
    pub fn bytes(&self) -> usize {
        self.picked.iter().flat_map(RevisionEvents::events).map(mvcc::Event::memory).sum()
    }
}

impl RevisionEvents {
    /// The number of events that concern the watcher.
    #[must_use]
    pub fn count(&self) -> usize {
        self.places.as_ref().map_or(self.changes.events.len(), Vec::len)
    }

    /// The events that concern the watcher.
    pub fn events(&self) -> impl Iterator<Item = &mvcc::Event> {
        self.events_from(0)
    }

    /// The same without so many of the first ones.
    pub fn events_from(&self, first: usize) -> impl Iterator<Item = &mvcc::Event> {
        let all = &self.changes.events;
        (first..self.count()).map(move |at| match &self.places {
            Some(places) => &all[places[at] as usize],
            None => &all[at],
        })
    }
}
