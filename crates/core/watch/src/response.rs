//! The responses that the [`Hub`](crate::Hub), which owns all watchers, sends on watch streams,
//! before protobuf encoding.

use alloc::sync::Arc;
use alloc::vec::Vec;

use mvcc::Changes;
use units::Revision;

use crate::{PendingResponse, WatchId};

/// The ID in a response that belongs to no watcher, or to all watchers of a stream.
pub(crate) const NO_WATCHER: WatchId = WatchId(-1);

/// The approximate size of a queued item without its events, in bytes.
const ITEM_BYTES: usize = 256;

/// One item in the queue from the hub to a watch stream.
#[derive(Clone, Debug)]
pub enum StreamItem {
    /// A response for the client.
    Response(PendingResponse),
    /// Confirms that the hub has handled every request that preceded the
    /// [`Receipt`](crate::Event::Receipt) event. The stream uses this for flow control, and does
    /// not send it to the client.
    Receipt,
    /// The revision after which every watcher of the stream can resume on another member. It is
    /// `None` if there is no such revision, for example because a watcher is catching up.
    ResumePoint(Option<Revision>),
}

/// One response for a stream.
#[derive(Clone, Debug)]
pub struct Response {
    /// The watcher that the response belongs to; −1 if it belongs to none, or to all watchers of
    /// the stream.
    pub id: WatchId,
    /// The store's revision, for the response header. For events that are delivered as they happen,
    /// it is also their own revision. It is 0 in a [`Body::Compacted`] response.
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
    /// The watcher was created.
    Created,
    /// Events for the watcher.
    Events(Delivery),
    /// All events up to the response's revision have been sent.
    Progress,
    /// The watcher was not created, because the request is invalid.
    Refused(WatchRejection),
}

/// Events for one watcher. A revision's changes are shared by all watchers that they match.
#[derive(Clone, Debug)]
pub struct Delivery {
    /// The events that were selected for the watcher, grouped by revision, in revision order.
    pub revisions: Vec<RevisionEvents>,
    /// Whether to include the previous value of each key.
    pub previous: bool,
    /// Whether the response may be split into several messages.
    pub fragment: bool,
}

/// A watcher's events in one revision.
#[derive(Clone, Debug)]
pub struct RevisionEvents {
    /// The revision and its events. Events that do not match the watcher may be missing.
    pub changes: Arc<Changes>,
    /// The indexes in `changes.events` of the events that match the watcher, in ascending order;
    /// `None` if all events match.
    pub places: Option<Vec<u32>>,
}

/// Why a watcher was not created.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WatchRejection {
    /// The watch ID is already in use on the stream.
    DuplicateId,
    /// The range cannot contain a key.
    EmptyRange,
    /// The start revision is negative.
    NegativeStart,
}

impl StreamItem {
    /// Returns the number of events, whether they are in memory or still in the storage engine.
    #[must_use]
    pub fn events(&self) -> usize {
        match self {
            Self::Response(pending) => pending.events(),
            Self::Receipt | Self::ResumePoint(_) => 0,
        }
    }

    /// Returns the bytes that the item counts against its stream's queue limit.
    #[must_use]
    pub fn cost(&self) -> usize {
        match self {
            Self::Response(pending) => pending.response.cost(),
            Self::Receipt | Self::ResumePoint(_) => ITEM_BYTES,
        }
    }
}

impl Response {
    /// Returns the number of events in the response.
    #[must_use]
    pub fn events(&self) -> usize {
        match &self.body {
            Body::Events(delivery) => delivery.count(),
            _ => 0,
        }
    }

    /// Returns the bytes that the response is charged while it is in the stream's queue: roughly
    /// its memory use. The cost is never 0, so that the number of small responses is bounded too.
    #[must_use]
    pub fn cost(&self) -> usize {
        match &self.body {
            Body::Events(delivery) => ITEM_BYTES + delivery.bytes(),
            _ => ITEM_BYTES,
        }
    }
}

impl Delivery {
    /// Returns the number of events.
    #[must_use]
    pub fn count(&self) -> usize {
        self.revisions.iter().map(RevisionEvents::count).sum()
    }

    /// Returns the events' memory use in bytes.
    #[must_use]
    pub fn bytes(&self) -> usize {
        self.revisions.iter().flat_map(RevisionEvents::events).map(mvcc::Event::memory).sum()
    }
}

impl RevisionEvents {
    /// Returns the number of events that match the watcher.
    #[must_use]
    pub fn count(&self) -> usize {
        self.places.as_ref().map_or(self.changes.events.len(), Vec::len)
    }

    /// Returns the events that match the watcher.
    pub fn events(&self) -> impl Iterator<Item = &mvcc::Event> {
        self.events_from(0)
    }

    /// Like [`events`](Self::events), but starts at the index `first`.
    pub fn events_from(&self, first: usize) -> impl Iterator<Item = &mvcc::Event> {
        let all = &self.changes.events;
        (first..self.count()).map(move |index| match &self.places {
            Some(indexes) => &all[indexes[index] as usize],
            None => &all[index],
        })
    }
}
