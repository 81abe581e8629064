//! Copies keys to another cluster, and then all their changes. Leases are not copied.

use std::convert::Infallible;
use std::num::NonZero;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;

use bytes::Bytes;
use client::{Client, Delete, Error, Get, Keys, Operation, Put, Txn, Watch, prefix_end};
use proto::mvccpb::Event;
use proto::mvccpb::event::EventType;

/// The keys of one request to the source, as in etcd.
const PAGE_KEYS: i64 = 1000;

/// What a [`Mirror`] copies. By default it copies all keys under their own names.
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
pub struct MirrorOptions {
    /// The prefix of the keys to copy.
    pub prefix: Bytes,
    /// The prefix that replaces `prefix` at the destination.
    pub new_prefix: Bytes,
    /// The most changes in one transaction. Without a limit, each revision is one transaction.
    pub operations_max: Option<NonZero<usize>>,
    /// If above 1, only the changes from this revision on are copied.
    pub start_revision: i64,
}

/// Why a mirror has ended.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum MirrorError {
    /// The watch has ended, because the runtime of the source's client has shut down.
    #[error("context canceled")]
    Canceled,
    /// A request or the watch has failed.
    #[error(transparent)]
    Request(#[from] Error),
}

/// A one-way copy of keys. It waits for a cluster that is down only if the client of that cluster
/// has no timeout; see [`verify_and_remove_timeout`].
#[derive(Debug)]
pub struct Mirror {
    source: Client,
    destination: Client,
    options: MirrorOptions,
    copied: AtomicUsize,
}

/// The client without its timeout, once a member has answered.
///
/// # Errors
///
/// If no member answers, for example because the address is wrong.
pub async fn verify_and_remove_timeout(client: &Client) -> Result<Client, Error> {
    match client.status().await {
        // The user may lack the permission for this request.
        Ok(_) | Err(Error::Refused { .. }) => Ok(client.with_timeout(None)),
        Err(error) => Err(error),
    }
}

impl Mirror {
    /// A mirror that has not started.
    pub fn new(source: Client, destination: Client, options: MirrorOptions) -> Self {
        Self { source, destination, options, copied: AtomicUsize::new(0) }
    }

    /// The puts and deletions that the destination has acknowledged.
    pub fn copied(&self) -> usize {
        self.copied.load(Relaxed)
    }

    /// Copies keys and changes. While a cluster is down, this function repeatedly calls `on_retry`
    /// with the reason.
    ///
    /// # Errors
    ///
    /// It ends only with an error, when a request fails.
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

    /// Splits events at each new revision, and at the limit of a transaction.
    fn split_into_txns<'a>(&self, events: &'a [Event]) -> Vec<&'a [Event]> {
        let operations_max = self.options.operations_max.map_or(usize::MAX, NonZero::get);
        let revision = |event: &Event| event.kv.as_ref().map(|record| record.mod_revision);
        let revisions = events.chunk_by(|one, next| revision(one) == revision(next));
        revisions.flat_map(|events| events.chunks(operations_max)).collect()
    }

    /// Copies the keys of the newest revision, and returns this revision.
    async fn copy_keys(&self, on_retry: &impl Fn(&str)) -> Result<i64, Error> {
        let (mut keys, mut revision) = (Keys::prefix(self.options.prefix.clone()), 0);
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

/// Repeats a call for as long as its cluster is down. The call itself pauses between its attempts.
/// A write that was sent is not repeated, because it could be applied after a later one.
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
