use std::sync::Arc;
use std::sync::atomic::Ordering;

use bytes::Bytes;
use harness::soon;
use proto::etcdserverpb::{RangeRequest, RangeResponse};
use proto::spliced;
use services::{Caller, Services};
use tokio::task::JoinHandle;

use super::cache_counted;
use super::responses::{ENTRIES_MAX, ResponseCache};
use crate::counters::Counters;
use crate::scripted::{ScriptedUpstream, header, scripted_upstream};

fn cached_upstream() -> (Arc<ScriptedUpstream>, Services, Arc<Counters>) {
    let (upstream, services) = scripted_upstream();
    let counters = Arc::new(Counters::default());
    (upstream, cache_counted(services, Arc::clone(&counters)), counters)
}

fn spawn_read(services: &Services) -> JoinHandle<RangeResponse> {
    let kv = Arc::clone(&services.kv);
    let request = RangeRequest { key: "a".into(), serializable: true, ..RangeRequest::default() };
    tokio::spawn(async move { kv.range(&Caller::default(), request).await.unwrap() })
}

fn response(revision: i64) -> RangeResponse {
    RangeResponse { header: header(revision), ..RangeResponse::default() }
}

#[tokio::test]
async fn a_cached_response_is_served_only_at_its_revision() {
    let (upstream, services, counters) = cached_upstream();
    // The last revision is that of a restored cluster.
    for revision in [2, 3, 1] {
        upstream.revision.store(revision, Ordering::Relaxed);
        let reading = spawn_read(&services);
        upstream.ranges.accept().await.respond(Ok(response(revision)));
        assert_eq!(soon(reading).await.unwrap(), response(revision));
        assert_eq!(soon(spawn_read(&services)).await.unwrap(), response(revision));
    }
    assert_eq!((counters.cache_hits(), counters.cache_misses(), counters.cache_keys()), (3, 3, 1));
}

#[tokio::test]
async fn a_response_of_another_cluster_is_not_served_at_the_same_revision() {
    let (upstream, services, counters) = cached_upstream();
    upstream.revision.store(2, Ordering::Relaxed);
    let mut of_other_cluster = response(2);
    of_other_cluster.header.as_mut().unwrap().cluster_id += 1;
    for response in [of_other_cluster, response(2)] {
        let reading = spawn_read(&services);
        soon(upstream.ranges.accept()).await.respond(Ok(response.clone()));
        assert_eq!(soon(reading).await.unwrap(), response);
    }
    assert_eq!(counters.cache_hits(), 0);
}

#[test]
fn a_full_cache_evicts_the_least_recently_used_response() {
    for (value_bytes, capacity) in [(1, ENTRIES_MAX), (3 << 20, 21)] {
        let cache = ResponseCache::new(Arc::default());
        let mut response = spliced::RangeResponse::default();
        response.kvs.push(&vec![0; value_bytes]);
        let request = |number: usize| Bytes::from(number.to_string());
        for number in 0..=capacity {
            cache.replace(request(number), Some(&response));
            assert!(cache.find(&request(0)).is_some());
        }
        assert!(cache.find(&request(1)).is_none() && cache.find(&request(2)).is_some());
    }
}
