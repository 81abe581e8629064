//! The requests that the workload sends. They imitate those of a Kubernetes API server.

use std::collections::BTreeMap;
use std::pin::pin;
use std::time::Duration;

use bytes::Bytes;
use futures_util::{StreamExt, stream};
use parking_lot::Mutex;
use proto::etcdserverpb::compare::{CompareTarget, TargetUnion};
use proto::etcdserverpb::kv_client::KvClient;
use proto::etcdserverpb::lease_client::LeaseClient;
use proto::etcdserverpb::request_op::Request;
use proto::etcdserverpb::watch_client::WatchClient;
use proto::etcdserverpb::watch_request::RequestUnion;
use proto::etcdserverpb::{
    CompactionRequest, Compare, DeleteRangeRequest, LeaseGrantRequest, LeaseKeepAliveRequest,
    PutRequest, RangeRequest, RequestOp, TxnRequest, WatchCreateRequest, WatchProgressRequest,
    WatchRequest, response_op,
};
use tokio::time::{interval, sleep, timeout};
use tonic::{Response, Status};

use super::history::{Change, WatchHistory};
use crate::client::{Client, Connection, Record, RequestError};

/// The prefix of all keys, and the first key after them.
pub(crate) const PREFIX: &str = "/registry/";
pub(super) const PREFIX_END: &str = "/registry0";

/// The number of keys that each writer cycles through.
const OBJECTS: usize = 8;

/// One in this many writes deletes its key. The number shares no factor with [`OBJECTS`].
const DELETES_ONE_IN: usize = 9;

/// The number of keys that [`put_steadily`] cycles through.
const STEADY_KEYS: usize = 256;

/// The maximum number of steady puts in flight. etcd rejects writes when 5,000 are waiting to be
/// applied.
const IN_FLIGHT_MAX: usize = 4_000;

/// How often an idle watcher checks whether it must stop.
const IDLE_CHECK: Duration = Duration::from_millis(100);

/// How often a watcher sends a progress request. Kubernetes sends them while a consistent list is
/// waiting.
const PROGRESS_INTERVAL: Duration = Duration::from_millis(250);

/// Updates its own set of keys with compare-and-swap transactions on the mod revision.
pub(super) struct Writer {
    number: usize,
    sequence: usize,
    /// The last known revision of each key; 0 if the key does not exist.
    revisions: [i64; OBJECTS],
}

impl Writer {
    pub(super) fn new(number: usize) -> Self {
        Self { number, sequence: 0, revisions: [0; OBJECTS] }
    }

    /// Changes the next key. Returns the change with its revision, or `None` if the comparison
    /// failed because an earlier, unacknowledged request had changed the key.
    pub(super) fn write(
        &mut self,
        client: &mut Client,
    ) -> Result<Option<(i64, Change)>, RequestError> {
        self.sequence += 1;
        let object = self.sequence % OBJECTS;
        let known = &mut self.revisions[object];
        let is_put = *known == 0 || !self.sequence.is_multiple_of(DELETES_ONE_IN);
        let change = Change {
            key: format!("{PREFIX}pods/{}/{object}", self.number),
            value: is_put.then(|| format!("version {}", self.sequence)),
        };
        let request = conditional_txn(&change, *known);
        let response =
            client.call(|channel| async { KvClient::new(channel).txn(request).await })?;
        if response.succeeded {
            let revision = response.header.map_or(0, |header| header.revision);
            *known = if is_put { revision } else { 0 };
            return Ok(Some((revision, change)));
        }
        *known = match response.responses.first().and_then(|first| first.response.as_ref()) {
            Some(response_op::Response::ResponseRange(range)) => {
                range.kvs.first().map_or(0, |kv| kv.mod_revision)
            }
            other => panic!("the answer to a range is {other:?}"),
        };
        Ok(None)
    }
}

/// Starts a put every `period`, even if earlier ones are still in flight, until `should_stop`
/// returns true. Adds each acknowledged put to `acknowledged`, with its revision.
pub(super) fn put_steadily(
    client: &mut Client,
    period: Duration,
    acknowledged: &Mutex<Vec<(i64, Change)>>,
    should_stop: &dyn Fn() -> bool,
) -> Result<(), RequestError> {
    client.call(|channel| async move {
        let numbers =
            stream::unfold((interval(period), 0_usize), |(mut ticks, number)| async move {
                ticks.tick().await;
                Some((number, (ticks, number + 1)))
            });
        let puts = numbers.map(|number| numbered_put(channel.clone(), number));
        let mut responses = pin!(puts.buffer_unordered(IN_FLIGHT_MAX));
        while !should_stop()
            && let Some(result) = responses.next().await
        {
            let written = result?;
            acknowledged.lock().push(written);
        }
        Ok::<_, Status>(Response::new(()))
    })
}

/// Grants a lease, and attaches the key with this name to it. Returns the lease ID.
pub(crate) fn put_with_lease(
    client: &mut Client,
    name: &str,
    ttl: i64,
) -> Result<i64, RequestError> {
    let granted = client.call(|channel| async move {
        LeaseClient::new(channel).lease_grant(LeaseGrantRequest { id: 0, ttl }).await
    })?;
    let key = format!("{PREFIX}{name}").into();
    let request = PutRequest { key, lease: granted.id, ..PutRequest::default() };
    client.call(|channel| async { KvClient::new(channel).put(request).await })?;
    Ok(granted.id)
}

/// Renews a lease. Returns its TTL, which is 0 if the lease does not exist.
pub(crate) fn renew(client: &mut Client, id: i64) -> Result<i64, RequestError> {
    client.call(|channel| keep_alive(channel, id))
}

/// Compacts the history up to a revision. Succeeds if it is already compacted.
pub(super) fn compact(client: &mut Client, revision: i64) -> Result<(), RequestError> {
    let request = CompactionRequest { revision, physical: false };
    match client.call(|channel| async move { KvClient::new(channel).compact(request).await }) {
        Err(failure) if !failure.has_message("has been compacted") => Err(failure),
        _ => Ok(()),
    }
}

/// Reads all keys at a revision, each with its mod revision and its value.
pub(super) fn keys(
    client: &mut Client,
    revision: i64,
) -> Result<BTreeMap<String, (i64, String)>, RequestError> {
    let key = PREFIX.into();
    let range_end = PREFIX_END.into();
    let request = RangeRequest { key, range_end, revision, ..RangeRequest::default() };
    let response = client.call(|channel| async { KvClient::new(channel).range(request).await })?;
    let records = response.kvs.into_iter().map(Record::from);
    Ok(records.map(|record| (record.key, (record.mod_revision, record.value))).collect())
}

/// Watches one member and appends its events to `history`, until `should_stop` returns true. The
/// inner error describes missing or duplicate events.
pub(super) fn watch(
    client: &mut Client,
    history: &Mutex<WatchHistory>,
    should_stop: &dyn Fn() -> bool,
) -> Result<Result<(), String>, RequestError> {
    client.call(|channel| receive_events(channel, history, should_stop))
}

/// Builds a transaction that makes the change if the key has this mod revision, and reads the key
/// otherwise.
fn conditional_txn(change: &Change, revision: i64) -> TxnRequest {
    let key = || Bytes::from(change.key.clone());
    let write = match change.value.clone() {
        Some(value) => Request::RequestPut(PutRequest {
            key: key(),
            value: value.into(),
            ..PutRequest::default()
        }),
        None => Request::RequestDeleteRange(DeleteRangeRequest {
            key: key(),
            ..DeleteRangeRequest::default()
        }),
    };
    let read = Request::RequestRange(RangeRequest { key: key(), ..RangeRequest::default() });
    let compare = Compare {
        key: key(),
        target: CompareTarget::Mod as i32,
        target_union: Some(TargetUnion::ModRevision(revision)),
        ..Compare::default()
    };
    TxnRequest {
        compare: vec![compare],
        success: vec![RequestOp { request: Some(write) }],
        failure: vec![RequestOp { request: Some(read) }],
    }
}

async fn numbered_put(channel: Connection, number: usize) -> Result<(i64, Change), Status> {
    let key = format!("{PREFIX}leases/{}", number % STEADY_KEYS);
    let value = format!("version {number}");
    let change = Change { key: key.clone(), value: Some(value.clone()) };
    let request = PutRequest { key: key.into(), value: value.into(), ..PutRequest::default() };
    let response = KvClient::new(channel).put(request).await?.into_inner();
    Ok((response.header.map_or(0, |header| header.revision), change))
}

async fn keep_alive(channel: Connection, id: i64) -> Result<Response<i64>, Status> {
    let requests = stream::iter([LeaseKeepAliveRequest { id }]).chain(stream::pending());
    let mut responses = LeaseClient::new(channel).lease_keep_alive(requests).await?.into_inner();
    let response = responses.message().await?.ok_or_else(stream_closed)?;
    Ok(Response::new(response.ttl))
}

async fn receive_events(
    channel: Connection,
    history: &Mutex<WatchHistory>,
    should_stop: &dyn Fn() -> bool,
) -> Result<Response<Result<(), String>>, Status> {
    // This linearizable read ensures that the member is not behind the history. Older etcd releases
    // lose the events of a watcher that waits for a future revision while they install a snapshot.
    let read = RangeRequest { key: PREFIX.into(), ..RangeRequest::default() };
    KvClient::new(channel.clone()).range(read).await?;
    let start_revision = history.lock().last_revision() + 1;
    let key = PREFIX.into();
    let range_end = PREFIX_END.into();
    let create = WatchCreateRequest {
        key,
        range_end,
        start_revision,
        prev_kv: true,
        progress_notify: true,
        ..WatchCreateRequest::default()
    };
    let request = WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) };
    let progress = stream::unfold((), |()| async {
        sleep(PROGRESS_INTERVAL).await;
        let request = RequestUnion::ProgressRequest(WatchProgressRequest {});
        Some((WatchRequest { request_union: Some(request) }, ()))
    });
    let requests = stream::iter([request]).chain(progress);
    let mut responses = WatchClient::new(channel).watch(requests).await?.into_inner();
    let mut is_created = false;
    while !should_stop() {
        let Ok(response) = timeout(IDLE_CHECK, responses.message()).await else { continue };
        let response = response?.ok_or_else(stream_closed)?;
        if response.canceled {
            // The next watch resumes the history. If none can, the test's wait for the events times
            // out.
            return Err(Status::aborted(response.cancel_reason));
        }
        let extended = if is_created && response.events.is_empty() {
            history.lock().record_progress(response.header.map_or(0, |header| header.revision))
        } else {
            history.lock().extend(response.events)
        };
        is_created |= response.created;
        if extended.is_err() {
            return Ok(Response::new(extended));
        }
    }
    Ok(Response::new(Ok(())))
}

fn stream_closed() -> Status {
    Status::unavailable("the member has ended the stream")
}
