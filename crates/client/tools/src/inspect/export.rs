//! Reads the keys of a view together with their lease TTLs, for `etcdctl export`.

use std::collections::HashMap;

use bytes::Bytes;
use client::Error;

use super::cursor::{KeyCursor, RevisionView};
use super::error::KeyReadError;
use super::kubernetes::has_object_format;
use super::lines::{ExportRecord, ExportedLease};

/// The maximum number of cached lease TTLs. A full cache takes a few megabytes.
const CACHED_LEASES_MAX: usize = 100_000;

/// The error with which kine, an etcd shim for SQL databases, rejects `LeaseTimeToLive`.
const KINE_UNSUPPORTED: &str = "lease time to live is not supported";

/// An iterator over the export records of all keys under a prefix.
#[derive(Debug)]
pub struct Export<'a> {
    view: &'a RevisionView,
    cursor: KeyCursor<'a>,
    ttl_cache: HashMap<i64, i64>,
}

impl<'a> Export<'a> {
    /// Creates an export of the keys under `prefix`.
    pub fn new(view: &'a RevisionView, prefix: &Bytes) -> Self {
        Self { view, cursor: view.scan(prefix), ttl_cache: HashMap::new() }
    }

    /// Returns the next record in key order, or `None` after the last one.
    ///
    /// # Errors
    ///
    /// Fails if a page or a lease cannot be read. The export cannot be resumed after that.
    pub async fn next(&mut self) -> Result<Option<ExportRecord>, KeyReadError> {
        let Some(record) = self.cursor.next().await? else { return Ok(None) };
        let lease = if record.lease == 0 { None } else { Some(self.lease(record.lease).await?) };
        let revision = has_object_format(&record.value).then(|| self.view.revision());
        Ok(Some(ExportRecord { key: record.key, value: record.value, lease, revision }))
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
            // kine uses the granted TTL as the lease ID.
            Err(Error::Refused { message, .. }) if message == KINE_UNSUPPORTED => id,
            Err(error) => return Err(KeyReadError::Lease(error)),
        };
        self.ttl_cache.insert(id, ttl_s);
        Ok(ExportedLease { id, ttl_s })
    }
}
