use std::time::{Duration, Instant};

use prost::Message;
use proto::etcdserverpb::WatchResponse;
use proto::mvccpb::{Event, KeyValue};

use super::{PutState, WatchLoad, WatchParams, prefix, prefix_end};
use crate::message::key;

fn watch(watchers: usize) -> WatchLoad {
    let second = Duration::from_secs(1);
    let mut watch = WatchLoad::new(WatchParams {
        watchers,
        streams: 1,
        per_second: None,
        value_bytes: 10,
        warmup: second,
        measured: second,
    });
    watch.window_end = watch.window_start + second * 3_600;
    watch
}

fn response(numbers: &[usize]) -> Vec<u8> {
    let kv = |n| KeyValue { key: key("watched/1/", n).into(), ..KeyValue::default() };
    let event = |&n: &usize| Event { kv: Some(kv(n)), ..Event::default() };
    let events = numbers.iter().map(event).collect();
    WatchResponse { events, ..WatchResponse::default() }.encode_to_vec()
}

fn put(watch: &mut WatchLoad) {
    let pending = watch.params.watchers as u32;
    watch.puts.push(PutState { due: Instant::now(), pending, failed: false });
    watch.total_pending += watch.params.watchers;
}

#[test]
fn each_watcher_receives_each_event_once() {
    let mut watch = watch(2);
    put(&mut watch);
    put(&mut watch);
    watch.receive(&response(&[0, 1]));
    watch.receive(&response(&[0]));
    assert_eq!((watch.total_pending, watch.outcome.responses), (1, 3));
    watch.receive(&response(&[0]));
    assert_eq!(watch.outcome.failed, 1);
    watch.receive(&response(&[2]));
    assert_eq!(watch.outcome.failed, 2);
    watch.receive(&response(&[1]));
    assert_eq!((watch.total_pending, watch.outcome.latencies.len()), (0, 4));
}

#[test]
fn events_of_a_failed_put_are_accepted_but_not_waited_for() {
    let mut watch = watch(3);
    put(&mut watch);
    let failure = super::CallFailure { code: Some(14), message: "gone".to_owned() };
    watch.complete_put(0, Err(failure));
    assert_eq!((watch.total_pending, watch.outcome.failed), (0, 1));
    watch.receive(&response(&[0]));
    assert_eq!((watch.total_pending, watch.outcome.failed), (0, 1));
    assert_eq!(watch.outcome.responses, 1);
}

#[test]
fn created_watches_are_counted() {
    let mut watch = watch(2);
    let created = WatchResponse { created: true, ..WatchResponse::default() };
    watch.receive(&created.encode_to_vec());
    assert_eq!((watch.created, watch.error.is_none()), (1, true));
    let cancelled = WatchResponse { canceled: true, ..WatchResponse::default() };
    watch.receive(&cancelled.encode_to_vec());
    assert!(watch.error.is_some());
}

#[test]
fn each_run_watches_its_own_prefix() {
    let first = prefix();
    let second = prefix();
    assert_ne!(first, second);
    let end = prefix_end(&first);
    assert!(
        key(&first, 9_999_999_999) < end
            && end[..end.len() - 1] == first.as_bytes()[..end.len() - 1]
    );
}
