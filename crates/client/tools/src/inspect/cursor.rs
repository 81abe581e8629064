//! Reads keys in order, page by page, at one revision.

use std::collections::VecDeque;

use bytes::Bytes;
use client::{Client, Get, Keys, prefix_end};
use proto::etcdserverpb::RangeResponse;
use proto::mvccpb::KeyValue;

use super::error::KeyReadError;

/// Keys in a page. Kubernetes lists with the same limit.
const PAGE_KEYS_MAX: usize = 500;
/// The intended size of a page. A range has no limit in bytes, so the sizes in each page decide the
/// number of keys in the next.
const PAGE_BYTES: usize = 4 << 20;

/// The memory of a streamed page. What the server has sent ahead of its end is read twice.
const STREAMED_PAGE_BYTES: usize = 16 << 20;

/// The keys of a cluster or a file at one revision.
#[derive(Debug)]
pub struct RevisionView {
    pub(super) client: Client,
    name: String,
    revision: i64,
    /// Whether the caller has asked for the current revision.
    pub(super) is_current: bool,
    pub(super) scope: KeyScope,
    pub(super) cluster_id: u64,
}

/// Which keys a name selects.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum KeyScope {
    /// All keys that start with it.
    #[default]
    Prefix,
    /// Only the key with exactly that name.
    Exact,
}

impl KeyScope {
    /// The selected keys, from `start` on.
    pub(super) fn keys(self, name: &Bytes, start: &Bytes) -> Keys {
        match self {
            Self::Prefix => keys_from(name, start),
            Self::Exact => Keys::one(name.clone()),
        }
    }
}

/// A position among the keys with a prefix.
#[derive(Debug)]
pub(super) struct KeyCursor<'a> {
    view: &'a RevisionView,
    page: VecDeque<KeyValue>,
    /// Where the next page starts; `None` after the last page.
    next_start: Option<Bytes>,
    prefix: Bytes,
    page_keys: usize,
    uses_streams: bool,
    /// Whether a range without an end has found no keys. At a revision, kine never finds any.
    needs_range_end: bool,
}

/// The keys with a prefix, from `start` on.
pub(super) fn keys_from(prefix: &[u8], start: &Bytes) -> Keys {
    if start.is_empty() { Keys::all() } else { Keys::range(start.clone(), prefix_end(prefix)) }
}

/// The keys from `start` on that are text. kine stores no others.
fn text_keys_from(start: &Bytes) -> Keys {
    let start = if start.is_empty() { Bytes::from_static(&[1]) } else { start.clone() };
    Keys::range(start, char::MAX.to_string())
}

/// The length of a key and its value.
pub(super) fn record_size(record: &KeyValue) -> usize {
    record.key.len() + record.value.len()
}

impl RevisionView {
    /// Checks that the prefix can be read at the revision; 0 means the current one. Errors call the
    /// source of the keys `name`.
    ///
    /// # Errors
    ///
    /// If the request fails, for example because the revision is compacted.
    pub async fn open(
        client: Client,
        name: String,
        prefix: &Bytes,
        revision: i64,
    ) -> Result<Self, KeyReadError> {
        Self::open_scoped(client, name, (KeyScope::Prefix, prefix), revision).await
    }

    /// Like [`open`](Self::open). The scope applies to each prefix that is read from the view.
    ///
    /// # Errors
    ///
    /// As [`open`](Self::open).
    pub async fn open_scoped(
        client: Client,
        name: String,
        (scope, prefix): (KeyScope, &Bytes),
        revision: i64,
    ) -> Result<Self, KeyReadError> {
        let (client, is_current) = (client.waiting_at_rate_limit(), revision == 0);
        let mut view = Self { client, name, revision, is_current, scope, cluster_id: 0 };
        // Counting a whole prefix at an old revision can take seconds.
        let first_key = if prefix.is_empty() { Bytes::from_static(&[0]) } else { prefix.clone() };
        let keys = if is_current { scope.keys(prefix, prefix) } else { Keys::one(first_key) };
        let header = view.get(Get::new(keys).count_only()).await?.header;
        view.cluster_id = header.unwrap_or_default().cluster_id;
        if revision == 0 {
            view.revision = header.unwrap_or_default().revision;
        }
        Ok(view)
    }

    /// The revision of all reads.
    pub fn revision(&self) -> i64 {
        self.revision
    }

    /// The same source at another revision.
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

    /// A cursor before the first key with this prefix.
    pub(super) fn cursor(&self, prefix: &Bytes) -> KeyCursor<'_> {
        let (start, prefix) = (Some(prefix.clone()), prefix.clone());
        KeyCursor {
            view: self,
            page: VecDeque::new(),
            next_start: start,
            prefix,
            page_keys: 1,
            uses_streams: false,
            needs_range_end: false,
        }
    }

    /// A cursor for reading all keys. A range counts the remaining keys, which takes
    /// quadratic time at an old revision, and on etcd. A stream does not count them.
    pub(super) fn scan(&self, prefix: &Bytes) -> KeyCursor<'_> {
        KeyCursor { uses_streams: true, ..self.cursor(prefix) }
    }

    /// Reads the start of a stream. It is not kept open, because unread data could delay others.
    /// `None` means that it has failed before its first key.
    async fn streamed_page(&self, keys: Keys) -> Option<RangeResponse> {
        let mut stream =
            self.client.get_stream(Get::new(keys).revision(self.revision)).await.ok()?;
        let (mut page, mut bytes) = (RangeResponse::default(), 0);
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
            let keys = if self.needs_range_end {
                text_keys_from(&start)
            } else {
                self.view.scope.keys(&self.prefix, &start)
            };
            let streamed =
                if self.uses_streams { self.view.streamed_page(keys.clone()).await } else { None };
            // A range works on servers without streams, and reports any other error.
            let RangeResponse { kvs, more, .. } = match streamed {
                Some(page) => page,
                None => self.view.get(Get::new(keys).limit(self.page_keys as i64)).await?,
            };
            let is_unbounded = self.prefix.is_empty() && !self.needs_range_end;
            if kvs.is_empty() && is_unbounded && start < char::MAX.to_string() {
                (self.next_start, self.needs_range_end) = (Some(start), true);
                continue;
            }
            let last = kvs.last().filter(|_| more);
            self.next_start = last.map(|last| [&last.key[..], b"\0"].concat().into());
            let target_keys =
                PAGE_BYTES * kvs.len() / kvs.iter().map(record_size).sum::<usize>().max(1);
            self.page_keys = target_keys.min(self.page_keys * 4).clamp(1, PAGE_KEYS_MAX);
            self.page = kvs.into();
        }
        Ok(self.page.pop_front())
    }

    /// Skips all keys before `key`.
    pub(super) fn seek(&mut self, key: Bytes) {
        self.page.drain(..self.page.partition_point(|record| record.key < key));
        if let Some(start) = self.next_start.as_mut().filter(|start| **start < key) {
            *start = key;
            // Most keys of a larger page would probably be skipped, too.
            self.page_keys = 1;
        }
    }
}
