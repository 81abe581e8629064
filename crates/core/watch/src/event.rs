//! The inputs and outputs of the hub.

use alloc::collections::BTreeMap;
use alloc::sync::{Arc, Weak};
use alloc::vec::Vec;

use bytes::Bytes;
use mvcc::{Changes, EventKind, Interval, LargeRevision, Snapshot};
use units::Revision;

use crate::{EventSpan, StreamItem};

/// Identifies a stream of a client. The caller that opens the stream chooses the id, and never uses
/// an id twice.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct StreamId(pub u64);

/// Identifies a watcher within its stream, as etcd's clients see it. Negative ids are valid.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct WatchId(pub i64);

/// An input of the hub.
#[derive(Clone, Debug)]
pub enum Event {
    /// The client cancels a watcher. If the watcher does not exist, nothing happens.
    Cancel {
        /// The stream of the watcher.
        stream: StreamId,
        /// The watcher.
        id: WatchId,
    },
    /// The state machine has applied these changes. They are in order and without gaps. This event
    /// must be handled before readers can see the new revision, so that no client reads a revision
    /// that a watcher could still miss.
    Changed {
        /// One for each revision.
        changes: Vec<Arc<Changes>>,
    },
    /// The stream is closed, with all its watchers.
    Close {
        /// The stream.
        stream: StreamId,
    },
    /// Revisions below this one are compacted.
    Compacted {
        /// The lowest revision that can be read.
        revision: Revision,
    },
    /// The client creates a watcher.
    Create {
        /// The stream of the new watcher.
        stream: StreamId,
        /// The options of the watcher.
        create: Create,
    },
    /// Sets how much memory the responses of all streams may take. Above it, each stream has only
    /// a short queue, and its watchers fall behind sooner. At first there is no limit.
    Limit {
        /// The sum of the responses' [costs](StreamItem::cost).
        bytes: usize,
    },
    /// A client has opened a stream.
    Open {
        /// The id of the stream.
        stream: StreamId,
    },
    /// The client asks for the progress of its stream. The hub answers immediately or not at all.
    Progress {
        /// The stream.
        stream: StreamId,
    },
    /// The answer to [`Effect::Read`].
    ReadDone {
        /// The [`ReadRequest::token`] of the request.
        token: u64,
        /// The result.
        outcome: ReadOutcome,
    },
    /// Asks for a [receipt](StreamItem::Receipt), which shows that the stream's earlier
    /// requests are handled. Some of them have no other answer.
    Receipt {
        /// The stream.
        stream: StreamId,
    },
    /// Asks for a [resume point](StreamItem::ResumePoint) immediately.
    ResumePoint {
        /// The stream.
        stream: StreamId,
    },
    /// Asks for a resume point after each compaction.
    ResumePointsAfterCompactions {
        /// The stream.
        stream: StreamId,
    },
    /// The store was replaced by a snapshot. The changes in between are only in the engine, if they
    /// are not compacted.
    Restored {
        /// The revision of the snapshot.
        revision: Revision,
        /// The lowest revision that can be read from it.
        compacted: Revision,
    },
    /// A response has left the queue of the stream, so that there is room for another one.
    Dequeued {
        /// The stream.
        stream: StreamId,
        /// The [`cost`](StreamItem::cost) of the response.
        cost: usize,
    },
    /// Like [`Changed`](Self::Changed), for a revision whose events are only in the engine.
    ChangedLarge {
        /// The revision.
        summary: LargeRevision,
        /// The state at that revision.
        snapshot: Snapshot,
    },
}

/// The options of a new watcher.
#[derive(Clone, Debug)]
pub struct Create {
    /// The id of the watcher; 0 lets the hub choose one.
    pub id: WatchId,
    /// The key, or the first key of a range. An empty key means the lowest possible key.
    pub key: Bytes,
    /// The end of the range, as in a range request: empty for the key alone, one zero byte for all
    /// keys from `key` on, otherwise the first key after the range.
    pub range_end: Bytes,
    /// The first revision to watch; 0 means the next one.
    pub start: Revision,
    /// Events to leave out.
    pub filters: Filters,
    /// Whether events contain the previous value of the key.
    pub previous: bool,
    /// Whether the watcher gets a progress response from time to time if it has no events.
    pub progress: bool,
    /// Whether large responses may be split into several messages.
    pub fragment: bool,
}

/// Kinds of events that a watcher does not receive.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Filters {
    /// Leave out puts.
    pub puts: bool,
    /// Leave out deletions.
    pub deletes: bool,
}

impl Filters {
    pub(crate) fn allows(self, kind: EventKind) -> bool {
        match kind {
            EventKind::Put => !self.puts,
            EventKind::Delete => !self.deletes,
        }
    }
}

/// An output of the hub. The caller must execute effects in order.
#[derive(Clone, Debug)]
pub enum Effect {
    /// Send this response on the stream, after all responses that were delivered before. Once it
    /// has left the stream's queue, report [`Event::Dequeued`].
    Deliver {
        /// The stream.
        stream: StreamId,
        /// The item to queue.
        item: StreamItem,
    },
    /// Read old changes from the engine, without delaying writes. Report the result by
    /// [`Event::ReadDone`]. [`ReadRequest::read`] does the reading.
    Read(ReadRequest),
}

/// A request to read old changes from the engine.
#[derive(Clone, Debug)]
pub struct ReadRequest {
    /// Identifies the request in [`Event::ReadDone`].
    pub token: u64,
    /// The changes that are needed, sorted by their first revision.
    pub wanted: Vec<WantedChanges>,
    /// The snapshot to read instead of the newest one, if it still exists.
    pub pinned: Weak<Snapshot>,
    /// The first revision.
    pub from: Revision,
    /// The last revision. The engine may not have it yet when it is read: a view that ends earlier
    /// answers up to its own revision.
    pub to: Revision,
    /// The number of event bytes after which to stop, at the end of a revision.
    pub bytes_max: usize,
    /// The most memory for the events of one revision.
    pub revision_bytes_max: usize,
}

/// The changes that one watcher needs from a read.
#[derive(Clone, Debug)]
pub struct WantedChanges {
    /// Identifies the watcher in [`ReadOutcome::Large`].
    pub token: u64,
    /// The first revision.
    pub from: Revision,
    /// The keys.
    pub interval: Interval,
    /// Events to leave out.
    pub filters: Filters,
}

/// The result of a [`ReadRequest`].
#[derive(Clone, Debug)]
pub enum ReadOutcome {
    /// The matching changes, with all their events or only the matching ones.
    Changes {
        /// The changes, in order.
        changes: Vec<Arc<Changes>>,
        /// The result is complete up to this revision, which is at least `from`.
        through: Revision,
    },
    /// The first requested revision is compacted.
    Compacted {
        /// The lowest revision that can be read.
        revision: Revision,
    },
    /// The first requested revision is too large for memory.
    Large {
        /// The positions of the events of each watcher that has some, by [`WantedChanges::token`].
        spans: BTreeMap<u64, EventSpan>,
    },
}
