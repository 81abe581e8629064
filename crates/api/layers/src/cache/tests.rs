use std::sync::Arc;

use bytes::Bytes;
use harness::soon;
use proto::etcdserverpb::{PutRequest, PutResponse, RangeRequest, RangeResponse};
use proto::spliced;
use services::{Caller, Services};
use tokio::task::JoinHandle;

use super::answers::{CachedAnswers, ENTRIES_MAX};
use super::cache_counted;
use crate::counters::Counters;
use crate::keys::KeyRange;
use crate::scripted::{Scripted, header, scripted};

fn cached() -> (Arc<Scripted>, Services, Arc<Counters>) {
    let ((upstream, services), counters) = (scripted(), Arc::new(Counters::default()));
    (upstream, cache_counted(services, Arc::clone(&counters)), counters)
}

fn read(services: &Services) -> JoinHandle<RangeResponse> {
    let kv = Arc::clone(&services.kv);
    let request = RangeRequest { key: "a".into(), serializable: true, ..RangeRequest::default() };
    tokio::spawn(async move { kv.range(&Caller::default(), request).await.unwrap() })
}

fn answer(revision: i64) -> RangeResponse {
    RangeResponse { header: header(revision), ..RangeResponse::default() }
}

#[tokio::test]
async fn a_read_is_stored_only_if_it_follows_the_last_write() {
    let (upstream, services, counters) = cached();
    let (before, call_before) = (read(&services), upstream.ranges.accept().await);
    let (kv, put) =
        (Arc::clone(&services.kv), PutRequest { key: "a".into(), ..Default::default() });
    let write = tokio::spawn(async move { kv.put(&Caller::default(), put).await.unwrap() });
    let call_of_write = upstream.puts.accept().await;
    let (during, call_during) = (read(&services), upstream.ranges.accept().await);
    for (reading, call) in [(before, call_before), (during, call_during)] {
        call.answer(Ok(answer(1)));
        soon(reading).await.unwrap();
        assert_eq!(counters.cache_keys(), 0);
    }
    call_of_write.answer(Ok(PutResponse { header: header(2), prev_kv: None }));
    soon(write).await.unwrap();
    // The first answer comes from a member that has not applied the write.
    for (revision, stored) in [(1, 0), (2, 1)] {
        let reading = read(&services);
        upstream.ranges.accept().await.answer(Ok(answer(revision)));
        soon(reading).await.unwrap();
        assert_eq!(counters.cache_keys(), stored);
    }
    assert_eq!(soon(read(&services)).await.unwrap(), answer(2));
    assert_eq!((counters.cache_hits(), counters.cache_misses()), (1, 4));
}

#[test]
fn the_least_recently_used_answers_make_room() {
    for (value_bytes, room) in [(1, ENTRIES_MAX), (3 << 20, 21)] {
        let answers = CachedAnswers::new(Arc::default());
        let mut answer = spliced::RangeResponse::default();
        answer.kvs.push(&vec![0; value_bytes]);
        let request = |number: usize| Bytes::from(number.to_string());
        for number in 0..=room {
            answers.begin_read(KeyRange::all()).end(request(number), Some(&answer));
            assert!(answers.find(&request(0)).is_some());
        }
        assert!(answers.find(&request(1)).is_none() && answers.find(&request(2)).is_some());
    }
}
