//! etcd's watch service as a state machine: tracks which streams watch which keys, and delivers
//! their events.
//!
//! ```text
//!   Create, Cancel, Progress (clients) ──┐           ┌─► Deliver (to a stream, in order)
//!   Changed, Compacted, Restored (state)─┼──► Hub ───┤
//!   Dequeued (a stream sent a response) ─┘           └─► Read (off the write path) ─► ReadDone
//! ```
//!
//! The inputs are client requests and the state machine's changes. The outputs are responses for
//! individual streams, and requests to read old changes from the storage engine.
//!
//! A watcher that is up to date is *live* (etcd says synced). Each change is matched once against
//! all watchers, and the live watchers that it matches share one copy of it. Any other watcher is
//! *behind*, and catches up in bounded steps. It reads from a ring buffer of recent changes or, if
//! the ring does not go back far enough, from the storage engine. Only one engine read runs at a
//! time, and it serves all watchers that need its revisions. The events of a very large revision
//! stay in the engine until they are sent; see [`PendingResponse`].
//!
//! # The path of a watch
//!
//! 1. `api` (`service/watch.rs`) passes the request to a `host::WatchStream`, which queues it for
//!    the apply thread. There, the `EtcdMachine` of `machine-etcd` owns the `Hub` of all watchers.
//! 2. A watcher that starts in the past reads from a ring of recent changes, or from the engine.
//!    Watchers that are behind share their engine reads (`scans.rs`), and streams are served
//!    round-robin.
//! 3. Each new change is matched once against all live watchers. [`Effect::Deliver`] makes `host`
//!    put the response into the stream's channel (`queues/streams.rs`).
//! 4. `api` takes the response with `WatchStream::recv`, which tells the hub, and encodes it. The
//!    hub limits each stream's unread responses (`stream.rs`), so a client that stops reading
//!    delays only its own watchers. `host` reserves their memory from the member's budget.
//!
//! # Invariants
//!
//! - A watcher receives every matching event from its start revision on, exactly once and in
//!   revision order. The events of one revision arrive together.
//! - A stream's responses are delivered in the order in which they must be sent: a watcher's
//!   creation before its events, nothing for a watcher after its cancellation, and a progress
//!   response after all events up to its revision.
//! - Each stream's response queue is bounded. If a client stops reading, its stream gets no more
//!   responses, and its watchers fall behind without using more memory.
//! - Reporting a change never waits for a client.
//! - Streams catch up round-robin, regardless of how many watchers each has. Each step is bounded.
//!
//! # Out of scope
//!
//! Sockets, tasks and response encoding.
//!
//! # Where to start
//!
//! [`Hub`], then its inputs in [`Event`] and its outputs in [`Effect`].

#![no_std]

extern crate alloc;

mod event;
mod hub;
mod matching;
mod response;
mod ring;
mod scans;
mod stored;
mod stream;
mod watcher;

#[cfg(test)]
mod tests;

pub use event::{
    Create, Effect, Event, Filters, ReadOutcome, ReadRequest, StreamId, WantedChanges, WatchId,
};
pub use hub::{Config, Hub, WatcherCounts};
pub use response::{Body, Delivery, Response, RevisionEvents, StreamItem};
pub use stored::{EventSpan, PendingResponse, StoredEvents};

/// The change of one key in a [`Delivery`].
pub use mvcc::Event as KeyEvent;

pub use response::WatchRejection;
