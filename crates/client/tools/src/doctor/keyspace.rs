//! Finds the largest prefixes and the busiest clients, for `etcdctl doctor`.

use std::cmp::Reverse;
use std::time::Duration;

use bytes::Bytes;
use client::{Client, Get, Keys};
use proto::inspectpb::TopRequest;
use tokio::time::timeout;

use super::access::ClusterAccess;
use super::cluster_sample::ClusterSample;
use super::evidence::PrefixSize;
use crate::QueryError;
use crate::inspect::{
    Accuracy, KeyReadError, RevisionView, TopError, TopOptions, TrafficMonitor, UsageEntry,
    UsageEntryKind, UsageOptions, escape, usage,
};

/// The maximum number of entries measured under each prefix. Kubernetes has about 60 resource
/// types.
const ENTRIES_MAX: usize = 100;

/// How many keys are sampled to estimate the size of a large prefix on etcd. With etcd's request
/// size limit, the sample is at most 24 MiB.
const SAMPLE_KEYS: i64 = 16;

/// The limits on the interval over which a member reports its traffic.
const REPORT_INTERVAL_MIN: Duration = Duration::from_millis(100);
const REPORT_INTERVAL_MAX: Duration = Duration::from_hours(1);

/// Returns the sizes of the prefixes in the first two levels, largest first, and the total size of
/// all keys and values.
pub(super) async fn largest_prefixes(
    client: &Client,
    time_limit: Duration,
) -> Result<(Vec<PrefixSize>, u64), QueryError> {
    let timed_out = |_| Err(QueryError::KeysTimeout);
    timeout(time_limit, measure_prefixes(client)).await.unwrap_or_else(timed_out)
}

/// Returns each client's requests per second during one interval, summed over the running members.
pub(super) async fn client_rates(
    access: &ClusterAccess,
    sample: &ClusterSample,
    interval: Duration,
) -> Result<Vec<(String, f64)>, QueryError> {
    let timed_out = |_| Err(QueryError::Timeout);
    let interval = interval.clamp(REPORT_INTERVAL_MIN, REPORT_INTERVAL_MAX);
    let time_limit = access.timeout.saturating_add(interval);
    timeout(time_limit, measure_client_rates(sample, interval)).await.unwrap_or_else(timed_out)
}

async fn measure_prefixes(client: &Client) -> Result<(Vec<PrefixSize>, u64), QueryError> {
    let to_query_error = |error: KeyReadError| QueryError::other(error);
    let view = RevisionView::open(client.clone(), "the cluster".to_owned(), &Bytes::new(), 0).await;
    let options = UsageOptions { depth: 2, limit: ENTRIES_MAX, ..UsageOptions::default() };
    let root = usage(&view.map_err(to_query_error)?, Bytes::new(), options)
        .await
        .map_err(to_query_error)?;
    let mut sizes = Vec::new();
    for entry in select_prefixes(&root) {
        sizes.push(prefix_size(client, entry).await?);
    }
    sizes.sort_by_key(|size| Reverse(size.bytes));
    // Use the larger of the root's size and the sum over the prefixes. On etcd both are estimates,
    // and the sum omits keys that contain no separator.
    let total =
        prefix_size(client, &root).await?.bytes.max(sizes.iter().map(|size| size.bytes).sum());
    Ok((sizes, total))
}

/// Selects the top-level prefixes to report. If most keys of a prefix are in nested prefixes, those
/// are selected instead, so that the report shows `/registry/pods/` and not `/registry/`.
fn select_prefixes(root: &UsageEntry) -> Vec<&UsageEntry> {
    let is_prefix = |entry: &&UsageEntry| matches!(entry.kind, UsageEntryKind::Prefix(_));
    let mut selected = Vec::new();
    for top_level in root.entries().iter().filter(is_prefix) {
        let nested: Vec<&UsageEntry> = top_level.entries().iter().filter(is_prefix).collect();
        if nested.iter().map(|entry| entry.size.keys).sum::<u64>() > top_level.size.keys / 2 {
            selected.extend(nested);
        } else {
            selected.push(top_level);
        }
    }
    selected
}

async fn prefix_size(client: &Client, entry: &UsageEntry) -> Result<PrefixSize, QueryError> {
    let keys = entry.size.keys;
    let bytes = match entry.size.known_bytes() {
        Some(bytes) => bytes,
        None => {
            let sample_request = Get::new(Keys::prefix(entry.name.clone())).limit(SAMPLE_KEYS);
            let sample = client.get(sample_request).await?.kvs;
            let sum: usize =
                sample.iter().map(|record| record.key.len() + record.value.len()).sum();
            keys.saturating_mul((sum / sample.len().max(1)) as u64)
        }
    };
    let is_estimated = entry.size.accuracy != Accuracy::Exact;
    Ok(PrefixSize { prefix: escape(&entry.name), keys, bytes, is_estimated })
}

async fn measure_client_rates(
    sample: &ClusterSample,
    interval: Duration,
) -> Result<Vec<(String, f64)>, QueryError> {
    let interval_ms = interval.as_millis().try_into().unwrap_or(u64::MAX);
    let separator = Bytes::from_static(b"/");
    let request = TopRequest { interval_ms, separator, depth: 1, by_host: false };
    let mut monitor = TrafficMonitor::new(TopOptions::new(request));
    let to_query_error = |error: TopError| QueryError::other(error);
    for member in &sample.members {
        if let Some(member_client) = &member.member_client {
            monitor
                .add(&member.label(), member_client.client.clone())
                .await
                .map_err(to_query_error)?;
        }
    }
    let traffic = monitor.next().await.map_err(to_query_error)?;
    if traffic.members == 0 {
        return Err(QueryError::NoMember);
    }
    let seconds = traffic.elapsed_ms as f64 / 1e3;
    let rates =
        traffic.clients.iter().map(|(name, sum)| (escape(name), sum.requests as f64 / seconds));
    Ok(rates.collect())
}
