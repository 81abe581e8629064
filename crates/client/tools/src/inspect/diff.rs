//! Finds the keys that differ between two views, for `etcdctl diff` and rollbacks. A view reads a
//! cluster or a snapshot file at one revision.
//!
//! The default method merges two ordered scans. If both views are of the same cluster and few keys
//! have changed, it reads only the keys that appear in the history between the two revisions.

use std::cmp::Ordering;
use std::collections::BTreeSet;

use bytes::Bytes;
use client::{Get, Keys};
use futures_util::future::try_join;
use proto::mvccpb::KeyValue;

use super::cursor::{KeyCursor, RevisionView};
use super::error::KeyReadError;
use super::history::{HistoryError, HistoryItem, KeyHistory};

/// With fewer keys than this, a full scan is as fast as waiting for a history replay to finish.
const SCANNED_KEYS_MIN: i64 = 20_000;

/// Roughly how many keys a scan reads during the round trip of one get on a local network.
const SCANNED_KEYS_PER_GET: i64 = 500;

/// Options for a [`Diff`]. Revisions and versions are never compared.
#[derive(Clone, Copy, Debug, Default)]
#[non_exhaustive]
pub struct DiffOptions {
    /// Whether to compare only values, and ignore leases.
    pub ignores_leases: bool,
    /// Whether both views read the same cluster, so that its history can identify the changed keys.
    pub is_one_cluster: bool,
}

/// A key that differs. At least one side has a record.
#[derive(Clone, Debug, PartialEq)]
#[non_exhaustive]
pub struct KeyDiff {
    /// The key.
    pub key: Bytes,
    /// The record in the old view; `None` if the key was added.
    pub old: Option<KeyValue>,
    /// The record in the new view; `None` if the key was removed.
    pub new: Option<KeyValue>,
}

/// A streaming comparison of two views. It buffers one page of each.
#[derive(Debug)]
pub struct Diff<'a> {
    /// The cursors of the old and the new view, in that order.
    cursors: [KeyCursor<'a>; 2],
    /// For each side, the record that was read but not yet compared.
    heads: [Option<KeyValue>; 2],
    options: DiffOptions,
    views: [&'a RevisionView; 2],
    /// The prefix whose history is searched on the first call to `next`, if any.
    pending_history_prefix: Option<Bytes>,
    /// The keys that the history shows as written, and that have not been compared yet. If `None`,
    /// the cursors scan all keys instead.
    candidate_keys: Option<BTreeSet<Bytes>>,
}

impl<'a> Diff<'a> {
    /// Creates a comparison of the keys under `prefix`.
    pub fn new(
        old: &'a RevisionView,
        new: &'a RevisionView,
        prefix: &Bytes,
        options: DiffOptions,
    ) -> Self {
        Self {
            cursors: [old.scan(prefix), new.scan(prefix)],
            heads: [None, None],
            options,
            views: [old, new],
            pending_history_prefix: options.is_one_cluster.then(|| prefix.clone()),
            candidate_keys: None,
        }
    }

    /// Returns the next difference in key order, or `None` after the last one.
    ///
    /// # Errors
    ///
    /// Fails if a page cannot be read. The comparison cannot be resumed after that.
    pub async fn next(&mut self) -> Result<Option<KeyDiff>, KeyReadError> {
        if let Some(prefix) = self.pending_history_prefix.take() {
            self.candidate_keys = written_keys(self.views, &prefix).await;
        }
        while let Some(KeyDiff { key, old, new }) = self.next_key().await? {
            let ignores_leases = self.options.ignores_leases;
            let is_equal = matches!((&old, &new), (Some(old), Some(new))
                if old.value == new.value && (ignores_leases || old.lease == new.lease));
            if !is_equal && (old.is_some() || new.is_some()) {
                return Ok(Some(KeyDiff { key, old, new }));
            }
        }
        Ok(None)
    }

    /// Returns both records of the next key to compare. They may be equal, or both missing.
    async fn next_key(&mut self) -> Result<Option<KeyDiff>, KeyReadError> {
        if let Some(candidate_keys) = &mut self.candidate_keys {
            let Some(key) = candidate_keys.pop_first() else { return Ok(None) };
            let [old, new] = self.views.map(|view| view.get(Get::new(Keys::one(key.clone()))));
            let (mut old, mut new) = try_join(old, new).await?;
            return Ok(Some(KeyDiff { key, old: old.kvs.pop(), new: new.kvs.pop() }));
        }
        for (head, cursor) in self.heads.iter_mut().zip(&mut self.cursors) {
            if head.is_none() {
                *head = cursor.next().await?;
            }
        }
        let (order, key) = match &self.heads {
            [Some(old), Some(new)] => (old.key.cmp(&new.key), (&old.key).min(&new.key)),
            [Some(old), None] => (Ordering::Less, &old.key),
            [None, Some(new)] => (Ordering::Greater, &new.key),
            [None, None] => return Ok(None),
        };
        let key = key.clone();
        let old = self.heads[0].take_if(|_| order.is_le());
        let new = self.heads[1].take_if(|_| order.is_ge());
        Ok(Some(KeyDiff { key, old, new }))
    }
}

/// Signals a fallback to a full scan, because the history is incomplete or has too many changes.
struct NeedsScan;

impl From<HistoryError> for NeedsScan {
    fn from(_: HistoryError) -> Self {
        Self
    }
}

/// Returns the keys that were written between the revisions of the two views, or `None` if a full
/// scan is faster. An error also returns `None`, because the scan that follows either finds the
/// same differences or reports the error.
async fn written_keys(mut views: [&RevisionView; 2], prefix: &Bytes) -> Option<BTreeSet<Bytes>> {
    views.sort_by_key(|view| view.revision());
    let [earlier, later] = views;
    // This RPC succeeds only on etcdd. Other servers are always scanned: etcd is slow to count
    // keys, and etcd's gRPC proxy cannot confirm that a history replay is complete.
    later.client.revision_times().await.ok()??;
    let count_request = Get::new(later.scope.keys(prefix, prefix)).count_only();
    let key_count = later.at_revision(0).get(count_request).await.ok()?.count;
    if key_count < SCANNED_KEYS_MIN + (later.revision() - earlier.revision()) {
        return None;
    }
    let mut written = BTreeSet::new();
    let mut gets_left = key_count / SCANNED_KEYS_PER_GET;
    let history = KeyHistory::new(later, prefix, earlier.revision() + 1);
    let result = history.list(|item| match item {
        HistoryItem::Put(record) | HistoryItem::Delete(record) if gets_left > 0 => {
            gets_left -= 1;
            written.insert(Bytes::copy_from_slice(&record.key));
            Ok(())
        }
        _ => Err(NeedsScan),
    });
    result.await.ok().map(|()| written)
}
