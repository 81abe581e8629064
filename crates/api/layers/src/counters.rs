//! What the layers count, for the metrics of a proxy.

use std::sync::atomic::{AtomicU64, Ordering};

/// The counts of the layers that were created with this value.
#[derive(Debug, Default)]
pub struct Counters {
    pub(crate) hits: AtomicCount,
    pub(crate) misses: AtomicCount,
    pub(crate) entries: AtomicCount,
    pub(crate) watchers: AtomicCount,
    pub(crate) feeds: AtomicCount,
    pub(crate) shared_responses: AtomicCount,
}

impl Counters {
    /// Serializable ranges that the cache has answered: `etcd_grpc_proxy_cache_hits_total`.
    #[must_use]
    pub fn cache_hits(&self) -> u64 {
        self.hits.value()
    }

    /// Serializable ranges that the upstream has answered: `etcd_grpc_proxy_cache_misses_total`.
    #[must_use]
    pub fn cache_misses(&self) -> u64 {
        self.misses.value()
    }

    /// The answers in the cache: the gauge `etcd_grpc_proxy_cache_keys_total`.
    #[must_use]
    pub fn cache_keys(&self) -> u64 {
        self.entries.value()
    }

    /// The clients' watchers minus the upstream's: the gauge
    /// `etcd_grpc_proxy_watchers_coalescing_total`.
    #[must_use]
    pub fn watchers_coalescing(&self) -> u64 {
        self.watchers.value().saturating_sub(self.feeds.value())
    }

    /// How often a response of the upstream was sent to a further watcher:
    /// `etcd_grpc_proxy_events_coalescing_total`.
    #[must_use]
    pub fn events_coalescing(&self) -> u64 {
        self.shared_responses.value()
    }
}

/// A number that threads share.
#[derive(Debug, Default)]
pub(crate) struct AtomicCount(AtomicU64);

impl AtomicCount {
    pub(crate) fn add(&self, count: usize) {
        self.0.fetch_add(count as u64, Ordering::Relaxed);
    }

    pub(crate) fn subtract(&self, count: usize) {
        self.0.fetch_sub(count as u64, Ordering::Relaxed);
    }

    fn value(&self) -> u64 {
        self.0.load(Ordering::Relaxed)
    }
}
