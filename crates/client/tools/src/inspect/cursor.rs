//! Paginated reads of keys in key order, all at the same revision.

use std::collections::VecDeque;

use bytes::Bytes;
use client::{Client, Get, Keys, prefix_end};
use proto::etcdserverpb::RangeResponse;
use proto::mvccpb::KeyValue;

use super::error::KeyReadError;

/// The maximum number of keys in a page. Kubernetes uses the same limit for its lists.
const PAGE_KEYS_MAX: usize = 500;
/// The target size of a page. A range request cannot be limited in bytes, so the record sizes in
/// each page determine the key limit of the next.
const PAGE_BYTES: usize = 4 << 20;

/// How much is buffered from a range stream before the stream is dropped. Data that the server had
/// already sent beyond this point is read again for the next page.
const STREAMED_PAGE_BYTES: usize = 16 << 20;

/// A read-only view of the keys in a cluster or a snapshot file, pinned to one revision.
#[derive(Debug)]
pub struct RevisionView {
    pub(super) client: Client,
    name: String,
    revision: i64,
    /// Whether the view was opened at the current revision instead of an explicit one.
    pub(super) is_current: bool,
    pub(super) scope: KeyScope,
    pub(super) cluster_id: u64,
}

/// Whether a key argument is a prefix or a single key.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum KeyScope {
    /// Selects all keys that start with the argument.
    #[default]
    Prefix,
    /// Selects only the key that equals the argument.
    Exact,
}

impl KeyScope {
    /// Returns the range of keys that `argument` selects. For a prefix, the range begins at
    /// `start`.
    pub(super) fn keys(self, argument: &Bytes, start: &Bytes) -> Keys {
        match self {
            Self::Prefix => keys_from(argument, start),
            Self::Exact => Keys::one(argument.clone()),
        }
    }
}

/// An iterator over the keys under a prefix, which fetches one page at a time.
#[derive(Debug)]
pub(super) struct KeyCursor<'a> {
    view: &'a RevisionView,
    page: VecDeque<KeyValue>,
    /// Where the next page starts; `None` after the last page.
    next_start: Option<Bytes>,
    prefix: Bytes,
    page_key_limit: usize,
    uses_streams: bool,
    /// Set once an unbounded range has returned no keys, so that the request is retried with an
    /// explicit range end. This is needed for kine, an etcd shim for SQL databases, which returns
    /// nothing for an unbounded range at a fixed revision.
    needs_explicit_range_end: bool,
}

/// Returns the range of keys under `prefix`, from `start` on.
pub(super) fn keys_from(prefix: &[u8], start: &Bytes) -> Keys {
    if start.is_empty() { Keys::all() } else { Keys::range(start.clone(), prefix_end(prefix)) }
}

/// Returns a bounded range that covers the text keys from `start` on. kine stores only text keys.
fn text_keys_from(start: &Bytes) -> Keys {
    let start = if start.is_empty() { Bytes::from_static(&[1]) } else { start.clone() };
    Keys::range(start, char::MAX.to_string())
}

/// Returns the combined length of a key and its value.
pub(super) fn record_size(record: &KeyValue) -> usize {
    record.key.len() + record.value.len()
}

impl RevisionView {
    /// Opens a view at `revision`, or at the current revision if it is 0, and checks that `prefix`
    /// is readable. `name` identifies the data source in error messages.
    ///
    /// # Errors
    ///
    /// Fails if the request fails, for example because the revision is compacted.
    pub async fn open(
        client: Client,
        name: String,
        prefix: &Bytes,
        revision: i64,
    ) -> Result<Self, KeyReadError> {
        Self::open_scoped(client, name, (KeyScope::Prefix, prefix), revision).await
    }

    /// Like [`open`](Self::open), with a [`KeyScope`] that applies to every prefix read from the
    /// view.
    ///
    /// # Errors
    ///
    /// Fails in the same cases as [`open`](Self::open).
    pub async fn open_scoped(
        client: Client,
        name: String,
        (scope, prefix): (KeyScope, &Bytes),
        revision: i64,
    ) -> Result<Self, KeyReadError> {
        let client = client.waiting_at_rate_limit();
        let is_current = revision == 0;
        let mut view = Self { client, name, revision, is_current, scope, cluster_id: 0 };
        // At an old revision, probe only one key, because counting a whole prefix can take seconds.
        let first_key = if prefix.is_empty() { Bytes::from_static(&[0]) } else { prefix.clone() };
        let keys = if is_current { scope.keys(prefix, prefix) } else { Keys::one(first_key) };
        let header = view.get(Get::new(keys).count_only()).await?.header;
        view.cluster_id = header.unwrap_or_default().cluster_id;
        if revision == 0 {
            view.revision = header.unwrap_or_default().revision;
        }
        Ok(view)
    }

    /// Returns the revision at which all reads are made.
    pub fn revision(&self) -> i64 {
        self.revision
    }

    /// Returns a view of the same source at another revision.
    pub(super) fn at_revision(&self, revision: i64) -> Self {
        Self {
            client: self.client.clone(),
            name: self.name.clone(),
            revision,
            is_current: false,
            ..*self
        }
    }

    pub(super) async fn get(&self, get: Get) -> Result<RangeResponse, KeyReadError> {
        let revision = self.revision;
        let result = self.client.get(get.revision(revision)).await;
        result.map_err(|source| KeyReadError::Range { name: self.name.clone(), revision, source })
    }

    /// Returns a cursor positioned before the first key under `prefix`.
    pub(super) fn cursor(&self, prefix: &Bytes) -> KeyCursor<'_> {
        let start = Some(prefix.clone());
        let prefix = prefix.clone();
        KeyCursor {
            view: self,
            page: VecDeque::new(),
            next_start: start,
            prefix,
            page_key_limit: 1,
            uses_streams: false,
            needs_explicit_range_end: false,
        }
    }

    /// Returns a cursor that is suited to reading every key under `prefix`.
    ///
    /// The cursor uses range streams, because each paginated range request also counts all
    /// remaining keys. Over a whole scan, that counting takes quadratic time on etcd, and on etcdd
    /// at an old revision.
    pub(super) fn scan(&self, prefix: &Bytes) -> KeyCursor<'_> {
        KeyCursor { uses_streams: true, ..self.cursor(prefix) }
    }

    /// Reads one page from a range stream, and then drops the stream, whose unread data could delay
    /// other requests. Returns `None` if the stream fails before its first key.
    async fn streamed_page(&self, keys: Keys) -> Option<RangeResponse> {
        let mut stream =
            self.client.get_stream(Get::new(keys).revision(self.revision)).await.ok()?;
        let mut page = RangeResponse::default();
        let mut bytes = 0;
        while bytes < STREAMED_PAGE_BYTES
            && let Ok(chunk) = stream.next().await
        {
            let Some(RangeResponse { kvs, more, .. }) = chunk else { return Some(page) };
            bytes += kvs.iter().map(record_size).sum::<usize>() + size_of_val(&kvs[..]);
            page.kvs.extend(kvs);
            page.more = more;
        }
        (bytes > 0).then_some(RangeResponse { more: true, ..page })
    }
}

impl KeyCursor<'_> {
    pub(super) async fn next(&mut self) -> Result<Option<KeyValue>, KeyReadError> {
        while let Some(start) = self.next_start.take_if(|_| self.page.is_empty()) {
            let keys = if self.needs_explicit_range_end {
                text_keys_from(&start)
            } else {
                self.view.scope.keys(&self.prefix, &start)
            };
            let streamed =
                if self.uses_streams { self.view.streamed_page(keys.clone()).await } else { None };
            // Fall back to a plain range request. It works on servers without streams, and reports
            // any other error that made the stream fail.
            let RangeResponse { kvs, more, .. } = match streamed {
                Some(page) => page,
                None => self.view.get(Get::new(keys).limit(self.page_key_limit as i64)).await?,
            };
            let is_unbounded = self.prefix.is_empty() && !self.needs_explicit_range_end;
            if kvs.is_empty() && is_unbounded && start < char::MAX.to_string() {
                self.next_start = Some(start);
                self.needs_explicit_range_end = true;
                continue;
            }
            let last = kvs.last().filter(|_| more);
            self.next_start = last.map(|last| [&last.key[..], b"\0"].concat().into());
            let target_keys =
                PAGE_BYTES * kvs.len() / kvs.iter().map(record_size).sum::<usize>().max(1);
            self.page_key_limit = target_keys.min(self.page_key_limit * 4).clamp(1, PAGE_KEYS_MAX);
            self.page = kvs.into();
        }
        Ok(self.page.pop_front())
    }

    /// Skips all keys before `key`.
    pub(super) fn seek(&mut self, key: Bytes) {
        self.page.drain(..self.page.partition_point(|record| record.key < key));
        if let Some(start) = self.next_start.as_mut().filter(|start| **start < key) {
            *start = key;
            // Reset the page size, because the caller would probably skip most of a larger page
            // too.
            self.page_key_limit = 1;
        }
    }
}
