//! Reads the keys of a view with the TTLs of their leases.

use std::collections::HashMap;

use bytes::Bytes;
use client::Error;

use super::cursor::{KeyCursor, RevisionView};
use super::error::KeyReadError;
use super::lines::{ExportRecord, ExportedLease};

/// Leases whose TTL is remembered. They take a few megabytes.
const CACHED_LEASES_MAX: usize = 100_000;

/// kine's answer to a question about a lease.
const KINE_UNSUPPORTED: &str = "lease time to live is not supported";

/// The records of all keys with a prefix.
#[derive(Debug)]
pub struct Export<'a> {
    view: &'a RevisionView,
    cursor: KeyCursor<'a>,
    ttl_cache: HashMap<i64, i64>,
}

impl<'a> Export<'a> {
    /// Starts before the first key with this prefix.
    pub fn new(view: &'a RevisionView, prefix: &Bytes) -> Self {
        Self { view, cursor: view.scan(prefix), ttl_cache: HashMap::new() }
    }

    /// The next record in the order of keys, or `None` after the last one.
    ///
    /// # Errors
    ///
    /// If a page or a lease cannot be read. The export cannot continue then.
    pub async fn next(&mut self) -> Result<Option<ExportRecord>, KeyReadError> {
        let Some(record) = self.cursor.next().await? else { return Ok(None) };
        let lease = if record.lease == 0 { None } else { Some(self.lease(record.lease).await?) };
        Ok(Some(ExportRecord { key: record.key, value: record.value, lease }))
    }

    async fn lease(&mut self, id: i64) -> Result<ExportedLease, KeyReadError> {
        if let Some(&ttl_s) = self.ttl_cache.get(&id) {
            return Ok(ExportedLease { id, ttl_s });
        }
        if self.ttl_cache.len() == CACHED_LEASES_MAX {
            self.ttl_cache.clear();
        }
        let ttl_s = match self.view.client.time_to_live(id).await {
            Ok(response) => response.granted_ttl,
            // kine grants the TTL as the ID of a lease.
            Err(Error::Refused { message, .. }) if message == KINE_UNSUPPORTED => id,
            Err(error) => return Err(KeyReadError::Lease(error)),
        };
        self.ttl_cache.insert(id, ttl_s);
        Ok(ExportedLease { id, ttl_s })
    }
}
