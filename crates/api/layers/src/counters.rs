//! The counters behind the gRPC proxy's metrics. The proxy's layers (middleware around the upstream
//! cluster) update them.

use std::sync::atomic::{AtomicU64, Ordering};

/// Cache and watch metrics, summed over the layers that share this value.
#[derive(Debug, Default)]
pub struct Counters {
    pub(crate) hits: AtomicCount,
    pub(crate) misses: AtomicCount,
    pub(crate) entries: AtomicCount,
    pub(crate) client_watchers: AtomicCount,
    pub(crate) upstream_watchers: AtomicCount,
    pub(crate) shared_responses: AtomicCount,
}

impl Counters {
    /// Returns the number of serializable reads served from the cache:
    /// `etcd_grpc_proxy_cache_hits_total`.
    #[must_use]
    pub fn cache_hits(&self) -> u64 {
        self.hits.value()
    }

    /// Returns the number of serializable reads forwarded to the upstream:
    /// `etcd_grpc_proxy_cache_misses_total`.
    #[must_use]
    pub fn cache_misses(&self) -> u64 {
        self.misses.value()
    }

    /// Returns the number of cached responses: the `etcd_grpc_proxy_cache_keys_total` gauge.
    #[must_use]
    pub fn cache_keys(&self) -> u64 {
        self.entries.value()
    }

    /// Returns the number of client watchers minus the number of upstream watchers: the
    /// `etcd_grpc_proxy_watchers_coalescing_total` gauge.
    #[must_use]
    pub fn watchers_coalescing(&self) -> u64 {
        self.client_watchers.value().saturating_sub(self.upstream_watchers.value())
    }

    /// Returns how often an upstream response was reused for an additional watcher:
    /// `etcd_grpc_proxy_events_coalescing_total`.
    #[must_use]
    pub fn events_coalescing(&self) -> u64 {
        self.shared_responses.value()
    }
}

/// A counter or gauge that is shared between threads.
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
