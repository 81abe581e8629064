//! Reads the keys of a view with the TTLs of their leases.

use std::collections::HashMap;

use bytes::Bytes;
use client::Error;

use super::cursor::{Cursor, View};
use super::error::ReadError;
use super::lines::{Lease, Record};

/// Leases whose TTL is remembered. They take a few megabytes.
const LEASES_MAX: usize = 100_000;

/// kine's answer to a question about a lease.
const KINE_REFUSAL: &str = "lease time to live is not supported";

/// The records of all keys with a prefix.
#[derive(Debug)]
pub struct Export<'a> {
    view: &'a View,
    cursor: Cursor<'a>,
    ttls: HashMap<i64, i64>,
}

impl<'a> Export<'a> {
    /// Starts before the first key with this prefix.
    pub fn new(view: &'a View, prefix: &Bytes) -> Self {
        Self { view, cursor: view.scan(prefix), ttls: HashMap::new() }
    }

    /// The next record in the order of keys, or `None` after the last one.
    ///
    /// # Errors
    ///
    /// If a page or a lease cannot be read. The export cannot continue then.
    pub async fn next(&mut self) -> Result<Option<Record>, ReadError> {
        let Some(found) = self.cursor.next().await? else { return Ok(None) };
        let lease = if found.lease == 0 { None } else { Some(self.lease(found.lease).await?) };
        Ok(Some(Record { key: found.key, value: found.value, lease }))
    }

    async fn lease(&mut self, id: i64) -> Result<Lease, ReadError> {
        if let Some(&ttl_s) = self.ttls.get(&id) {
            return Ok(Lease { id, ttl_s });
        }
        if self.ttls.len() == LEASES_MAX {
            self.ttls.clear();
        }
        let ttl_s = match self.view.client.time_to_live(id).await {
            Ok(answer) => answer.granted_ttl,
            // kine grants the TTL as the ID of a lease.
            Err(Error::Refused { message, .. }) if message == KINE_REFUSAL => id,
            Err(error) => return Err(ReadError::Lease(error)),
        };
        self.ttls.insert(id, ttl_s);
        Ok(Lease { id, ttl_s })
    }
}
