//! The steps before and after a load.

use std::time::Duration;

use client::{Client, Compaction, Delete, Error, Get, Keys};

use super::error::CheckError;
use super::load::{Load, RunningLoad};

/// The shortest timeout of a check's requests. etcd allows this time for each step of its cleanup.
const TIMEOUT_MIN: Duration = Duration::from_secs(30);

/// A prefix that had no keys, so that a check can write and delete keys below it.
#[derive(Debug)]
pub struct LoadTest {
    client: Client,
    prefix: String,
}

impl LoadTest {
    /// Checks that the prefix has no keys. Later requests have this timeout, but at least 30 s.
    ///
    /// # Errors
    ///
    /// If the prefix has keys, or if the request fails.
    pub async fn prepare(
        client: &Client,
        prefix: &str,
        timeout: Duration,
    ) -> Result<Self, CheckError> {
        let prefix = prefix.to_owned();
        if client.get(Get::new(Keys::prefix(prefix.clone())).count_only()).await?.count > 0 {
            return Err(CheckError::PrefixInUse(prefix));
        }
        Ok(Self { client: client.with_timeout(Some(timeout.max(TIMEOUT_MIN))), prefix })
    }

    /// Connects the clients of a load, and starts its clock. Each client opens a file for each
    /// endpoint. The connections and the puts run on the current runtime.
    ///
    /// # Errors
    ///
    /// If a client cannot read from the cluster.
    pub async fn start(&self, load: Load) -> Result<RunningLoad, CheckError> {
        Ok(RunningLoad::start(&self.client, &self.prefix, load).await?)
    }

    /// Deletes the keys of all loads, and returns the revision of the deletion.
    ///
    /// # Errors
    ///
    /// If the request fails.
    pub async fn delete(&self) -> Result<i64, Error> {
        let response = self.client.delete(Delete::new(Keys::prefix(self.prefix.clone()))).await?;
        Ok(response.header.unwrap_or_default().revision)
    }

    /// Discards the history of all keys before a revision, also outside the prefix.
    ///
    /// # Errors
    ///
    /// If the request fails.
    pub async fn compact(&self, revision: i64) -> Result<(), Error> {
        self.client.compact(revision, Compaction::Physical).await.map(drop)
    }

    /// Defragments the member at this endpoint.
    ///
    /// # Errors
    ///
    /// If the endpoint is invalid, or if the request fails.
    pub async fn defragment(&self, endpoint: &str) -> Result<(), Error> {
        self.client.separate(vec![endpoint.to_owned()])?.defragment().await.map(drop)
    }
}
