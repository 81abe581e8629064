//! Lists the past changes of keys. Only a watch reports deletions, so the history is read by
//! replaying a watch from an old revision.

use std::time::Duration;
use std::vec;

use bytes::Bytes;
use client::{Error, Fragments, Watch};
use proto::mvccpb::event::EventType;
use proto::mvccpb::{Event, KeyValue};
use tokio::time::timeout;

use super::cursor::RevisionView;
use super::error::KeyReadError;

/// How often progress is requested. A server ignores the request while the watch is still behind.
const PROGRESS_INTERVAL: Duration = Duration::from_millis(50);

/// The progress interval for etcd versions whose progress notifications can overtake events. It is
/// much longer than the 100 ms at which those versions send batches of past events.
const UNORDERED_PROGRESS_INTERVAL: Duration = Duration::from_secs(2);

/// How long a server may search its history without sending anything.
const IDLE_TIMEOUT: Duration = Duration::from_secs(60);

/// An item in a [`KeyHistory`].
#[derive(Clone, Debug, PartialEq)]
#[non_exhaustive]
pub enum HistoryItem {
    /// The changes before this revision are compacted. The versions that survived the compaction
    /// follow, in key order.
    Compacted(i64),
    /// A key was written.
    Put(KeyValue),
    /// A key was deleted. The record has only the key and the revision.
    Delete(KeyValue),
    /// The server runs this etcd version, which cannot confirm that it has sent all changes.
    UnconfirmedEnd(String),
}

/// An error that left a history incomplete.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum HistoryError {
    /// A read failed.
    #[error(transparent)]
    Read(#[from] KeyReadError),
    /// The watch failed.
    #[error("the history is incomplete: {0}")]
    Watch(#[from] Error),
    /// The server sent neither events nor progress notifications before the timeout.
    #[error("the history may be incomplete: the server has sent nothing for a minute")]
    Silent,
}

/// The changes to some keys, oldest first. The history ends at the revision of a [`RevisionView`],
/// which reads a cluster at one fixed revision.
#[derive(Debug)]
pub struct KeyHistory<'a> {
    view: &'a RevisionView,
    prefix: Bytes,
    first_revision: i64,
}

impl<'a> KeyHistory<'a> {
    /// Selects the changes under `prefix` from `first_revision` on. If the view's scope is exact,
    /// `prefix` is a single key.
    pub fn new(view: &'a RevisionView, prefix: &Bytes, first_revision: i64) -> Self {
        Self { view, prefix: prefix.clone(), first_revision: first_revision.max(1) }
    }

    /// Calls `visit` for every item, and returns at the end of the history.
    ///
    /// # Errors
    ///
    /// Fails if `visit` or a request fails, or if a compaction overtakes the listing.
    pub async fn list<E: From<HistoryError>>(
        &self,
        mut visit: impl FnMut(HistoryItem) -> Result<(), E>,
    ) -> Result<(), E> {
        let mut start_revision = self.first_revision;
        let end_revision = self.view.revision();
        if start_revision > end_revision {
            return Ok(());
        }
        // Old etcd versions let every user call `Status`. So if the call fails, the server is not
        // assumed to be one of them.
        let version = self.view.client.status().await.ok().map(|status| status.version);
        let unordered_version = version.filter(|version| has_unordered_progress(version));
        let interval = if unordered_version.is_some() {
            UNORDERED_PROGRESS_INTERVAL
        } else {
            PROGRESS_INTERVAL
        };
        // If the start revision is compacted, retry from the compacted revision.
        let (mut replay, mut event) = loop {
            match self.start_replay(start_revision, interval).await {
                Err(HistoryError::Watch(Error::Compacted { revision }))
                    if (start_revision + 1..=end_revision).contains(&revision) =>
                {
                    start_revision = revision
                }
                started => break started?,
            }
        };
        if start_revision > self.first_revision {
            visit(HistoryItem::Compacted(start_revision))?;
            let compacted_view = self.view.at_revision(start_revision);
            let mut survivors = compacted_view.scan(&self.prefix);
            while let Some(record) = survivors.next().await.map_err(HistoryError::Read)? {
                if (self.first_revision..start_revision).contains(&record.mod_revision) {
                    visit(HistoryItem::Put(record))?;
                }
            }
        }
        while let Some(item) = event {
            visit(item)?;
            event = replay.next().await?;
        }
        unordered_version.map_or(Ok(()), |version| visit(HistoryItem::UnconfirmedEnd(version)))
    }

    /// Starts a watch and reads its first event, because the server reports a compacted start
    /// revision only in place of that event.
    async fn start_replay(
        &self,
        start_revision: i64,
        progress_interval: Duration,
    ) -> Result<(WatchReplay, Option<HistoryItem>), HistoryError> {
        let watch = Watch::new(self.view.scope.keys(&self.prefix, &self.prefix))
            .start_revision(start_revision);
        let open_watch = self.view.client.watch_fragments_with_progress(watch, progress_interval);
        let responses =
            timeout(IDLE_TIMEOUT, open_watch).await.map_err(|_| HistoryError::Silent)??;
        let mut replay = WatchReplay {
            responses,
            events: Default::default(),
            end_revision: self.view.revision(),
            end_confirmations: 0,
        };
        let first = replay.next().await?;
        Ok((replay, first))
    }
}

/// A watch that yields past events up to `end_revision`.
struct WatchReplay {
    responses: Fragments,
    events: vec::IntoIter<Event>,
    end_revision: i64,
    /// The number of consecutive progress notifications at or after `end_revision`.
    end_confirmations: u8,
}

impl WatchReplay {
    async fn next(&mut self) -> Result<Option<HistoryItem>, HistoryError> {
        // One progress notification may have overtaken events, so wait for two in a row.
        let receive = async {
            while self.events.len() == 0 && self.end_confirmations < 2 {
                let response = self.responses.next().await?;
                let is_end = response.events.is_empty()
                    && response.header.is_some_and(|header| header.revision >= self.end_revision);
                self.end_confirmations = if is_end { self.end_confirmations + 1 } else { 0 };
                self.events = response.events.into_iter();
            }
            Ok::<_, Error>(())
        };
        timeout(IDLE_TIMEOUT, receive).await.map_err(|_| HistoryError::Silent)??;
        Ok(self.events.next().and_then(|event| {
            let item = if event.r#type() == EventType::Delete {
                HistoryItem::Delete
            } else {
                HistoryItem::Put
            };
            event.kv.filter(|record| record.mod_revision <= self.end_revision).map(item)
        }))
    }
}

/// Returns whether this etcd version can respond to a progress request before sending older events.
fn has_unordered_progress(version: &str) -> bool {
    let numbers: Vec<u32> = version.split('.').map_while(|number| number.parse().ok()).collect();
    matches!(numbers[..], [3, ..4, _] | [3, 4, ..31] | [3, 5, ..13])
}
