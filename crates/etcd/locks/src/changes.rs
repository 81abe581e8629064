//! Adapts a watch to yield one event at a time.

use std::vec;

use proto::etcdserverpb::{ResponseHeader, WatchCreateRequest};
use proto::mvccpb::Event;

use crate::keyspace::Keyspace;

/// A running watch. If the revisions that it needs have been compacted, its methods return `None`,
/// and the caller must read the keys again.
pub(crate) struct WatchEvents<K: Keyspace> {
    watcher: K::Watcher,
    /// The header of the last response.
    header: ResponseHeader,
    /// The events of the last response that have not been returned yet.
    events: vec::IntoIter<Event>,
}

impl<K: Keyspace> WatchEvents<K> {
    pub(crate) async fn start(
        keyspace: &K,
        request: WatchCreateRequest,
    ) -> Result<Option<Self>, K::Error> {
        let watcher = unless_compacted::<K, _>(keyspace.watch(request).await)?;
        let header = ResponseHeader::default();
        let events = Vec::new().into_iter();
        Ok(watcher.map(|watcher| Self { watcher, header, events }))
    }

    /// Waits for the next event, and returns it with the header of its response.
    pub(crate) async fn next(&mut self) -> Result<Option<(ResponseHeader, Event)>, K::Error> {
        loop {
            if let Some(event) = self.events.next() {
                return Ok(Some((self.header, event)));
            }
            let Some(response) = unless_compacted::<K, _>(K::next(&mut self.watcher).await)? else {
                return Ok(None);
            };
            self.header = response.header.unwrap_or_default();
            self.events = response.events.into_iter();
        }
    }

    /// Creates a watch, and waits for its first event.
    pub(crate) async fn first_event(
        keyspace: &K,
        request: WatchCreateRequest,
    ) -> Result<Option<(ResponseHeader, Event)>, K::Error> {
        match Self::start(keyspace, request).await? {
            Some(mut events) => events.next().await,
            None => Ok(None),
        }
    }
}

/// Converts a compaction error into `Ok(None)`.
fn unless_compacted<K: Keyspace, T>(result: Result<T, K::Error>) -> Result<Option<T>, K::Error> {
    match result {
        Ok(value) => Ok(Some(value)),
        Err(error) if K::is_compacted(&error) => Ok(None),
        Err(error) => Err(error),
    }
}
