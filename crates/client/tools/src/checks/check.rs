//! Setup and cleanup for the load tests of `etcdctl check`.

use std::time::Duration;

use client::{Client, Compaction, Delete, Error, Get, Keys};

use super::error::CheckError;
use super::load::{Load, RunningLoad};

/// The minimum timeout for a load test's requests. etcd allows this long for each cleanup step.
const TIMEOUT_MIN: Duration = Duration::from_secs(30);

/// A load test on a prefix that had no keys, so that writing and deleting keys under it is safe.
#[derive(Debug)]
pub struct LoadTest {
    client: Client,
    prefix: String,
}

impl LoadTest {
    /// Verifies that `prefix` has no keys. Later requests use `timeout`, raised to at least 30 s.
    ///
    /// # Errors
    ///
    /// Fails if the prefix has keys, or if the request fails.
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

    /// Connects the clients that generate the load, and starts the timer. Each client uses one file
    /// descriptor per endpoint. The connections and the puts run on the current Tokio runtime.
    ///
    /// # Errors
    ///
    /// Fails if a client cannot read from the cluster.
    pub async fn start(&self, load: Load) -> Result<RunningLoad, CheckError> {
        Ok(RunningLoad::start(&self.client, &self.prefix, load).await?)
    }

    /// Deletes all keys under the prefix, and returns the revision of the deletion.
    ///
    /// # Errors
    ///
    /// Returns an error if the request fails.
    pub async fn delete(&self) -> Result<i64, Error> {
        let response = self.client.delete(Delete::new(Keys::prefix(self.prefix.clone()))).await?;
        Ok(response.header.unwrap_or_default().revision)
    }

    /// Compacts the history before `revision`. This affects all keys, not only the test's prefix.
    ///
    /// # Errors
    ///
    /// Returns an error if the request fails.
    pub async fn compact(&self, revision: i64) -> Result<(), Error> {
        self.client.compact(revision, Compaction::Physical).await.map(drop)
    }

    /// Defragments the member at `endpoint`.
    ///
    /// # Errors
    ///
    /// Returns an error if the endpoint is invalid, or if the request fails.
    pub async fn defragment(&self, endpoint: &str) -> Result<(), Error> {
        self.client.separate(vec![endpoint.to_owned()])?.defragment().await.map(drop)
    }
}
