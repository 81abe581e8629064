//! The logic of `etcdctl make-mirror`: copies keys to another cluster, and then streams all changes
//! to them. Leases are not copied.

use std::convert::Infallible;
use std::num::NonZero;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;

use bytes::Bytes;
use client::{Client, Delete, Error, Get, Keys, Operation, Put, Txn, Watch, prefix_end};
use proto::mvccpb::Event;
use proto::mvccpb::event::EventType;

/// The number of keys per range request to the source, as in etcd.
const PAGE_KEYS: i64 = 1000;

/// What a [`Mirror`] copies. By default it copies all keys under their own names.
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
pub struct MirrorOptions {
    /// The prefix of the keys to copy.
    pub prefix: Bytes,
    /// The prefix that replaces `prefix` at the destination.
    pub new_prefix: Bytes,
    /// The maximum number of changes per transaction. Without a limit, each revision is one
    /// transaction.
    pub operations_max: Option<NonZero<usize>>,
    /// If above 1, the initial copy is skipped, and only the changes from this revision on are
    /// copied.
    pub start_revision: i64,
}

/// The error that stopped a mirror.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum MirrorError {
    /// The watch ended because the source client's runtime shut down.
    #[error("context canceled")]
    Canceled,
    /// A request or the watch failed.
    #[error(transparent)]
    Request(#[from] Error),
}

/// One-way replication of keys between two clusters. It waits for a cluster that is down only if
/// that cluster's client has no timeout; see [`verify_and_remove_timeout`].
#[derive(Debug)]
pub struct Mirror {
    source: Client,
    destination: Client,
    options: MirrorOptions,
    copied: AtomicUsize,
}

/// Checks that a member responds, and returns a copy of `client` that has no timeout.
///
/// # Errors
///
/// Fails if no member responds, for example because the address is wrong.
pub async fn verify_and_remove_timeout(client: &Client) -> Result<Client, Error> {
    match client.status().await {
        // A rejection also proves that the member is reachable: the user may just lack permission.
        Ok(_) | Err(Error::Refused { .. }) => Ok(client.with_timeout(None)),
        Err(error) => Err(error),
    }
}

impl Mirror {
    /// Creates a mirror. It does nothing until [`Self::run`] is called.
    pub fn new(source: Client, destination: Client, options: MirrorOptions) -> Self {
        Self { source, destination, options, copied: AtomicUsize::new(0) }
    }

    /// Returns the number of puts and deletes that the destination has acknowledged.
    pub fn copied(&self) -> usize {
        self.copied.load(Relaxed)
    }

    /// Copies the keys, and then their changes. While a cluster is down, this calls `on_retry` with
    /// the reason for each failed attempt.
    ///
    /// # Errors
    ///
    /// Runs until a request fails, and returns that error.
    pub async fn run(&self, on_retry: impl Fn(&str)) -> Result<Infallible, MirrorError> {
        let start = self.options.start_revision;
        let start = if start > 1 { start } else { self.copy_keys(&on_retry).await? + 1 };
        let watch = Watch::new(Keys::prefix(self.options.prefix.clone())).start_revision(start);
        let mut watcher = self.source.watch(watch).await?;
        loop {
            let events = watcher.next().await.ok_or(MirrorError::Canceled)??.events;
            for events in self.split_into_txns(&events) {
                let txn = Txn::new().then(events.iter().map(|event| self.to_operation(event)));
                retry_until_sent(&on_retry, || self.destination.txn(txn.clone())).await?;
                self.copied.fetch_add(events.len(), Relaxed);
            }
        }
    }

    /// Splits events into transactions, at each new revision and at the operation limit.
    fn split_into_txns<'a>(&self, events: &'a [Event]) -> Vec<&'a [Event]> {
        let operations_max = self.options.operations_max.map_or(usize::MAX, NonZero::get);
        let revision = |event: &Event| event.kv.as_ref().map(|record| record.mod_revision);
        let revisions = events.chunk_by(|previous, next| revision(previous) == revision(next));
        revisions.flat_map(|events| events.chunks(operations_max)).collect()
    }

    /// Copies all keys at the current revision, and returns that revision.
    async fn copy_keys(&self, on_retry: &impl Fn(&str)) -> Result<i64, Error> {
        let mut keys = Keys::prefix(self.options.prefix.clone());
        let mut revision = 0;
        loop {
            let get = Get::new(keys).revision(revision).limit(PAGE_KEYS);
            let page = retry_until_sent(on_retry, || self.source.get(get.clone())).await?;
            if revision == 0 {
                revision = page.header.unwrap_or_default().revision;
            }
            for record in &page.kvs {
                let put = Put::new(self.destination_key(&record.key), record.value.clone());
                retry_until_sent(on_retry, || self.destination.put(put.clone())).await?;
                self.copied.fetch_add(1, Relaxed);
            }
            let Some(last) = page.kvs.last().filter(|_| page.more) else { return Ok(revision) };
            keys = Keys::range([&last.key[..], b"\0"].concat(), prefix_end(&self.options.prefix));
        }
    }

    fn to_operation(&self, event: &Event) -> Operation {
        let record = event.kv.clone().unwrap_or_default();
        let key = self.destination_key(&record.key);
        match event.r#type() {
            EventType::Put => Put::new(key, record.value).into(),
            EventType::Delete => Delete::new(key).into(),
        }
    }

    fn destination_key(&self, key: &[u8]) -> Vec<u8> {
        let MirrorOptions { prefix, new_prefix, .. } = &self.options;
        [&new_prefix[..], key.strip_prefix(&prefix[..]).unwrap_or(key)].concat()
    }
}

/// Retries a call for as long as it cannot connect. There is no delay here, because the client
/// already backs off between attempts. A write that was already sent is not retried, because it
/// could be applied after a later one.
async fn retry_until_sent<T, F>(on_retry: &impl Fn(&str), call: impl Fn() -> F) -> Result<T, Error>
where
    F: Future<Output = Result<T, Error>>,
{
    loop {
        match call().await {
            Err(Error::Connect { message }) => on_retry(&message),
            outcome => return outcome,
        }
    }
}
