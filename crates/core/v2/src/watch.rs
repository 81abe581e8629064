//! Watches on the store behind etcd's v2 API. A watch is only a cursor into the event history, so
//! the write path does not track watches.

use alloc::format;

use backend::{Fault, Step};
use prost::Message;

use crate::message::{Action, Code, Event, Rejection};
use crate::path::{Path, has_hidden_name, strip_directory};
use crate::read::{Scope, Store};
use crate::table::{self, HISTORY};

/// A watch on one path: a cursor over the events that a client has not received yet.
#[derive(Clone, Debug)]
pub struct WatchCursor {
    path: Path,
    scope: Scope,
    /// The store's index when the watch was created.
    start_index: u64,
    /// The first index that has not been examined yet.
    next: u64,
}

impl WatchCursor {
    /// Creates a watch that starts at `wait_index`, or after the store's `current_index` if
    /// `wait_index` is 0.
    #[must_use]
    pub fn new(path: Path, scope: Scope, wait_index: u64, current_index: u64) -> Self {
        let next = if wait_index == 0 { current_index + 1 } else { wait_index };
        Self { path, scope, start_index: current_index, next }
    }

    /// Returns the index that the store must reach before [`poll`](Self::poll) can return an event.
    #[must_use]
    pub fn next_index(&self) -> u64 {
        self.next
    }

    /// Returns the next matching event, or `None` if the store has none yet. Each event is examined
    /// once.
    ///
    /// # Errors
    ///
    /// Fails with a `Fault` if the storage engine cannot be read. The inner error means that the
    /// history has dropped events that the watch had not examined.
    pub fn poll(&mut self, store: &Store<'_>) -> Result<Result<Option<Event>, Rejection>, Fault> {
        let index = store.header.index;
        let cleared = store.header.cleared_through;
        if self.next <= cleared {
            let oldest = cleared + 1;
            let requested = self.next;
            let cause = format!("the requested history has been cleared [{oldest}/{requested}]");
            return Ok(Err(Rejection::new(Code::HistoryCleared, cause.as_bytes(), index)));
        }
        if self.next > index {
            return Ok(Ok(None));
        }
        let mut found = None;
        table::scan(store.view, HISTORY, &table::history_key(self.next), &mut |_, record| {
            found = Some(Event::decode(record).map_err(table::corrupt_record)?)
                .filter(|event| self.matches(event));
            Ok(if found.is_some() { Step::Stop } else { Step::Next })
        })?;
        self.next = found.as_ref().map_or(index, |event| event.node.modified) + 1;
        Ok(Ok(found))
    }

    fn matches(&self, event: &Event) -> bool {
        let watched = &self.path.0[..];
        let node = &event.node;
        if event.is_refresh {
            return false;
        }
        if let Some(suffix) = strip_directory(watched, &node.path) {
            // etcd filters out hidden nodes only for live events, not when it replays the history.
            let is_hidden = node.modified > self.start_index && has_hidden_name(suffix);
            return self.scope == Scope::Tree && !is_hidden;
        }
        // Removing a directory also notifies the watches on its descendants.
        let removes_tree =
            node.is_directory && matches!(event.action(), Action::Delete | Action::Expire);
        node.path == watched || (removes_tree && strip_directory(&node.path, watched).is_some())
    }
}
