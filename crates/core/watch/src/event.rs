//! The inputs and outputs of the [`Hub`](crate::Hub), the state machine that owns all watch streams
//! and watchers, and routes changes to them.
//!
//! The hub does no I/O. Its caller queues the responses for each stream, and reads old changes from
//! the storage engine when a watcher has to catch up.

use alloc::collections::BTreeMap;
use alloc::sync::{Arc, Weak};
use alloc::vec::Vec;

use bytes::Bytes;
use mvcc::{Changes, EventKind, Interval, KeyView, LargeRevision};
use units::Revision;

use crate::{EventSpan, StreamItem};

/// Identifies a client's watch stream. The caller that opens the stream chooses the ID, and must
/// never reuse one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct StreamId(pub u64);

/// Identifies a watcher within its stream: etcd's `watch_id`. Negative IDs are valid.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct WatchId(pub i64);

/// An input of the hub.
#[derive(Clone, Debug)]
pub enum Event {
    /// The client cancels a watcher. If the watcher does not exist, nothing happens.
    Cancel {
        /// The watcher's stream.
        stream: StreamId,
        /// The watcher.
        id: WatchId,
    },
    /// These changes have been applied to the keyspace. They are in order and have no gaps. This
    /// event must be handled before the new revision becomes visible to reads. Otherwise a client
    /// could read a revision that a watcher can still miss.
    Changed {
        /// The changes, one element per revision.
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
    /// Sets the memory limit for the queued responses of all streams. While the total exceeds the
    /// limit, each stream may queue less, so its watchers fall behind sooner. Initially there is no
    /// limit.
    SetMemoryLimit {
        /// The limit on the sum of the responses' [costs](StreamItem::cost).
        bytes: usize,
    },
    /// A client has opened a stream.
    Open {
        /// The new stream's ID.
        stream: StreamId,
    },
    /// The client requests a progress notification for its stream. The hub responds immediately or
    /// not at all.
    Progress {
        /// The stream.
        stream: StreamId,
    },
    /// An [`Effect::Read`] has completed.
    ReadDone {
        /// The [`ReadRequest::token`] of the request.
        token: u64,
        /// The result.
        outcome: ReadOutcome,
    },
    /// Requests a [receipt](StreamItem::Receipt), which confirms that the stream's earlier requests
    /// have been handled. The stream needs it because some requests produce no response of their
    /// own.
    Receipt {
        /// The stream.
        stream: StreamId,
    },
    /// Requests a [resume point](StreamItem::ResumePoint) now: a revision after which all of
    /// the stream's watchers could be recreated without missing an event.
    ResumePoint {
        /// The stream.
        stream: StreamId,
    },
    /// Subscribes the stream to a resume point after each compaction.
    ResumePointsAfterCompactions {
        /// The stream.
        stream: StreamId,
    },
    /// The store was replaced by a snapshot. The changes that the snapshot skipped are available
    /// only from the engine, unless they are compacted.
    Restored {
        /// The revision of the snapshot.
        revision: Revision,
        /// The lowest revision that can be read from it.
        compacted: Revision,
    },
    /// A response has left the stream's queue, which frees capacity for another one.
    Dequeued {
        /// The stream.
        stream: StreamId,
        /// The [`cost`](StreamItem::cost) of the response.
        cost: usize,
    },
    /// Like [`Changed`](Self::Changed), for a revision that is too large for memory. Its events are
    /// only in the engine.
    ChangedLarge {
        /// The revision, and the range of keys that it changed.
        summary: LargeRevision,
        /// A view of the keyspace at that revision.
        keys: KeyView,
    },
}

/// The options of a new watcher.
#[derive(Clone, Debug)]
pub struct Create {
    /// The watcher's ID; 0 lets the hub choose one.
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
    /// Whether the watcher gets periodic progress notifications while it has no events.
    pub progress: bool,
    /// Whether large responses may be split into several messages.
    pub fragment: bool,
}

/// Kinds of events that a watcher does not receive.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Filters {
    /// Whether to omit puts.
    pub omits_puts: bool,
    /// Whether to omit deletions.
    pub omits_deletes: bool,
}

impl Filters {
    pub(crate) fn allows(self, kind: EventKind) -> bool {
        match kind {
            EventKind::Put => !self.omits_puts,
            EventKind::Delete => !self.omits_deletes,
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
    /// Read old changes from the engine with [`ReadRequest::read`], without delaying writes. Report
    /// the result with [`Event::ReadDone`].
    Read(ReadRequest),
}

/// A request to read old changes from the engine.
#[derive(Clone, Debug)]
pub struct ReadRequest {
    /// Identifies the request in [`Event::ReadDone`].
    pub token: u64,
    /// The changes that each watcher needs, sorted by their first revision.
    pub wanted: Vec<WantedChanges>,
    /// A view that the hub retains so that its revisions stay readable after a compaction. If
    /// it still exists, it is read instead of the newest view.
    pub pinned: Weak<KeyView>,
    /// The first revision.
    pub from: Revision,
    /// The last revision. If the view being read does not include it yet, the result ends at
    /// the view's revision.
    pub to: Revision,
    /// Stop after the revision in which the events exceed this many bytes.
    pub bytes_max: usize,
    /// The memory limit for the events of one revision.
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
    /// The revisions with matching changes. Non-matching events may be omitted.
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
    /// The first requested revision is too large for memory, so only the positions of its events
    /// are returned.
    Large {
        /// The positions of each watcher's events, keyed by [`WantedChanges::token`]. Watchers
        /// without events are omitted.
        spans: BTreeMap<u64, EventSpan>,
    },
}
