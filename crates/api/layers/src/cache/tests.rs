use std::sync::Arc;

use bytes::Bytes;
use harness::soon;
use proto::etcdserverpb::{PutRequest, PutResponse, RangeRequest, RangeResponse};
use proto::spliced;
use services::{Caller, Services};
use tokio::task::JoinHandle;

use super::cache_counted;
use super::responses::{ENTRIES_MAX, ResponseCache};
use crate::counters::Counters;
use crate::keys::KeyRange;
use crate::scripted::{ScriptedUpstream, header, scripted_upstream};

fn cached_upstream() -> (Arc<ScriptedUpstream>, Services, Arc<Counters>) {
    let ((upstream, services), counters) = (scripted_upstream(), Arc::new(Counters::default()));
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
async fn a_read_is_cached_only_if_it_follows_the_last_write() {
    let (upstream, services, counters) = cached_upstream();
    let (before, call_before) = (spawn_read(&services), upstream.ranges.accept().await);
    let (kv, put) =
        (Arc::clone(&services.kv), PutRequest { key: "a".into(), ..Default::default() });
    let write = tokio::spawn(async move { kv.put(&Caller::default(), put).await.unwrap() });
    let write_call = upstream.puts.accept().await;
    let (during, call_during) = (spawn_read(&services), upstream.ranges.accept().await);
    for (reading, call) in [(before, call_before), (during, call_during)] {
        call.respond(Ok(response(1)));
        soon(reading).await.unwrap();
        assert_eq!(counters.cache_keys(), 0);
    }
    write_call.respond(Ok(PutResponse { header: header(2), prev_kv: None }));
    soon(write).await.unwrap();
    // The first response comes from a member that has not applied the write.
    for (revision, stored) in [(1, 0), (2, 1)] {
        let reading = spawn_read(&services);
        upstream.ranges.accept().await.respond(Ok(response(revision)));
        soon(reading).await.unwrap();
        assert_eq!(counters.cache_keys(), stored);
    }
    assert_eq!(soon(spawn_read(&services)).await.unwrap(), response(2));
    assert_eq!((counters.cache_hits(), counters.cache_misses()), (1, 4));
}

#[test]
fn a_full_cache_evicts_the_least_recently_used_response() {
    for (value_bytes, capacity) in [(1, ENTRIES_MAX), (3 << 20, 21)] {
        let cache = ResponseCache::new(Arc::default());
        let mut response = spliced::RangeResponse::default();
        response.kvs.push(&vec![0; value_bytes]);
        let request = |number: usize| Bytes::from(number.to_string());
        for number in 0..=capacity {
            cache.begin_read(KeyRange::all()).finish(request(number), Some(&response));
            assert!(cache.find(&request(0)).is_some());
        }
        assert!(cache.find(&request(1)).is_none() && cache.find(&request(2)).is_some());
    }
}
