//! Responses for streams.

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
    /// The hub has handled every request that preceded the [`Receipt`](crate::Event::Receipt)
    /// event. The stream uses this for flow control, and does not send it to the client.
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
    Refused(WatchRejection),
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
pub enum WatchRejection {
    /// The id is in use on the stream.
    DuplicateId,
    /// The range cannot contain a key.
    EmptyRange,
    /// The start revision is negative.
    NegativeStart,
}

impl StreamItem {
    /// The number of events, whether in memory or in the engine.
    #[must_use]
    pub fn events(&self) -> usize {
        match self {
            Self::Response(pending) => pending.events(),
            Self::Receipt | Self::ResumePoint(_) => 0,
        }
    }

    /// The bytes that the item counts against its stream's queue limit.
    #[must_use]
    pub fn cost(&self) -> usize {
        match self {
            Self::Response(pending) => pending.response.cost(),
            Self::Receipt | Self::ResumePoint(_) => ITEM_BYTES,
        }
    }
}

impl Response {
    /// A progress response for all watchers of a stream.
    pub(crate) fn stream_progress(revision: Revision) -> Self {
        Self { id: NO_WATCHER, revision, body: Body::Progress }
    }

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
        match &self.body {
            Body::Events(delivery) => ITEM_BYTES + delivery.bytes(),
            _ => ITEM_BYTES,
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
