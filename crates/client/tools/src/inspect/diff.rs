//! The keys that differ between two views.

use std::cmp::Ordering;

use bytes::Bytes;
use proto::mvccpb::KeyValue;

use super::cursor::{Cursor, View};
use super::error::ReadError;

/// What a [`Diff`] compares. It never compares revisions or versions.
#[derive(Clone, Copy, Debug, Default)]
#[non_exhaustive]
pub struct DiffOptions {
    /// Whether keys with equal values are equal even if their leases differ.
    pub ignores_leases: bool,
}

/// A key that differs. At least one side has a record.
#[derive(Clone, Debug, PartialEq)]
#[non_exhaustive]
pub struct Change {
    /// The key.
    pub key: Bytes,
    /// The record in the old view; `None` if the key was added.
    pub old: Option<KeyValue>,
    /// The record in the new view; `None` if the key was removed.
    pub new: Option<KeyValue>,
}

/// Compares two views while it reads them. It holds one page of each.
#[derive(Debug)]
pub struct Diff<'a> {
    /// The old side, then the new one.
    cursors: [Cursor<'a>; 2],
    /// The record of each side that is read but not yet compared.
    heads: [Option<KeyValue>; 2],
    options: DiffOptions,
}

impl<'a> Diff<'a> {
    /// Starts before the first key with this prefix.
    pub fn new(old: &'a View, new: &'a View, prefix: &Bytes, options: DiffOptions) -> Self {
        Self { cursors: [old.scan(prefix), new.scan(prefix)], heads: [None, None], options }
    }

    /// The next change in the order of keys, or `None` after the last one.
    ///
    /// # Errors
    ///
    /// If a page cannot be read. The comparison cannot continue then.
    pub async fn next(&mut self) -> Result<Option<Change>, ReadError> {
        loop {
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
            let ignores_leases = self.options.ignores_leases;
            let is_equal = matches!((&old, &new), (Some(old), Some(new))
                if old.value == new.value && (ignores_leases || old.lease == new.lease));
            if !is_equal {
                return Ok(Some(Change { key, old, new }));
            }
        }
    }
}
