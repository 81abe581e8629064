//! An in-memory `Keyspace`. Requests and responses have random delays, during which other tasks
//! run.

use std::collections::{BTreeMap, BTreeSet};
use std::future::poll_fn;
use std::mem;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};

use bytes::Bytes;
use fastrand::Rng;
use locks::{Keyspace, PendingLockRequests};
use parking_lot::{Mutex, MutexGuard};
use proto::etcdserverpb::compare::TargetUnion;
use proto::etcdserverpb::range_request::SortOrder;
use proto::etcdserverpb::request_op::Request;
use proto::etcdserverpb::response_op::Response;
use proto::etcdserverpb::watch_create_request::FilterType;
use proto::etcdserverpb::{
    Compare, DeleteRangeResponse, PutRequest, PutResponse, RangeRequest, RangeResponse,
    ResponseHeader, ResponseOp, TxnRequest, TxnResponse, WatchCreateRequest, WatchResponse,
};
use proto::mvccpb::event::EventType;
use proto::mvccpb::{Event, KeyValue};

use crate::driver::Spawner;

/// The maximum delay of a request or response, in polls.
const DELAY_MAX: usize = 3;

#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) enum StoreError {
    Compacted,
    LeaseNotFound,
    Stopped,
}

#[derive(Clone)]
pub(crate) struct MemoryKeyspace {
    state: Arc<Mutex<StoreState>>,
    spawner: Spawner,
    pending_requests: PendingLockRequests,
}

#[derive(Default)]
struct StoreState {
    random: Rng,
    revision: i64,
    compacted: i64,
    keys: BTreeMap<Bytes, KeyValue>,
    history: Vec<Event>,
    ended_leases: BTreeSet<i64>,
    /// The number of calls to `break_watches`. A watch fails if this changes after its creation.
    outages: usize,
    wakers: Vec<Waker>,
    /// The number of range reads outside transactions.
    reads: usize,
}

impl MemoryKeyspace {
    pub(crate) fn new(seed: u64, spawner: Spawner) -> Self {
        let state =
            StoreState { random: Rng::with_seed(seed), revision: 1, ..StoreState::default() };
        Self {
            state: Arc::new(Mutex::new(state)),
            spawner,
            pending_requests: PendingLockRequests::default(),
        }
    }

    fn state(&self) -> MutexGuard<'_, StoreState> {
        self.state.lock()
    }

    /// Returns a random number below `limit`.
    pub(crate) fn random_below(&self, limit: usize) -> usize {
        self.state().random.usize(..limit)
    }

    /// Yields to other tasks a random number of times.
    pub(crate) async fn random_delay(&self) {
        let mut polls_left = self.random_below(DELAY_MAX + 1);
        poll_fn(|context| {
            if polls_left == 0 {
                return Poll::Ready(());
            }
            polls_left -= 1;
            context.waker().wake_by_ref();
            Poll::Pending
        })
        .await;
    }

    pub(crate) fn keys(&self) -> Vec<KeyValue> {
        self.state().keys.values().cloned().collect()
    }

    pub(crate) fn reads(&self) -> usize {
        self.state().reads
    }

    /// Writes a key as another client would.
    pub(crate) fn put(&self, key: &'static str, lease: i64) {
        let mut state = self.state();
        state.commit(|state| {
            state.put(PutRequest { key: key.into(), lease, ..PutRequest::default() });
        });
    }

    /// Deletes the lease's keys, and rejects later puts that use the lease.
    pub(crate) fn end_lease(&self, lease: i64) {
        let mut state = self.state();
        state.ended_leases.insert(lease);
        let keys: Vec<Bytes> =
            state.keys.values().filter(|kv| kv.lease == lease).map(|kv| kv.key.clone()).collect();
        state.commit(|state| keys.iter().for_each(|key| state.delete(key)));
    }

    /// Repeatedly compacts the whole history. Watches that still need it fail with `Compacted`.
    pub(crate) async fn compact_often(self) {
        for _ in 0..40 {
            self.random_delay().await;
            let mut state = self.state();
            state.compacted = state.revision;
            state.history.clear();
            state.commit(|_| {});
        }
    }

    /// Makes all running watches fail.
    pub(crate) fn break_watches(&self) {
        let mut state = self.state();
        state.outages += 1;
        state.commit(|_| {});
    }
}

impl StoreState {
    /// Applies `change` at a new revision, and wakes all watches. The revision advances only if
    /// there is an event.
    fn commit<T>(&mut self, change: impl FnOnce(&mut Self) -> T) -> T {
        let events = self.history.len();
        self.revision += 1;
        let output = change(self);
        if self.history.len() == events {
            self.revision -= 1;
        }
        mem::take(&mut self.wakers).into_iter().for_each(Waker::wake);
        output
    }

    fn put(&mut self, request: PutRequest) {
        let PutRequest { key, value, lease, .. } = request;
        let old = self.keys.get(&key);
        let kv = KeyValue {
            create_revision: old.map_or(self.revision, |kv| kv.create_revision),
            mod_revision: self.revision,
            version: old.map_or(1, |kv| kv.version + 1),
            key: key.clone(),
            value,
            lease,
        };
        self.keys.insert(key, kv.clone());
        self.record(EventType::Put, kv);
    }

    fn delete(&mut self, key: &Bytes) {
        if self.keys.remove(key).is_some() {
            let key = key.clone();
            let mod_revision = self.revision;
            self.record(EventType::Delete, KeyValue { key, mod_revision, ..KeyValue::default() });
        }
    }

    fn record(&mut self, kind: EventType, kv: KeyValue) {
        self.history.push(Event { r#type: kind.into(), kv: Some(kv), prev_kv: None });
    }

    fn header(&self) -> Option<ResponseHeader> {
        Some(ResponseHeader { revision: self.revision, ..ResponseHeader::default() })
    }

    fn range(&self, request: &RangeRequest) -> RangeResponse {
        let latest = request.max_create_revision;
        let mut kvs: Vec<KeyValue> = (self.keys.values())
            .filter(|kv| is_within(&kv.key, &request.key, &request.range_end))
            .filter(|kv| latest == 0 || kv.create_revision <= latest)
            .cloned()
            .collect();
        kvs.sort_by_key(|kv| kv.create_revision);
        if request.sort_order() == SortOrder::Descend {
            kvs.reverse();
        }
        if request.limit > 0 {
            kvs.truncate(usize::try_from(request.limit).expect("the limit is small"));
        }
        RangeResponse { header: self.header(), kvs, ..RangeResponse::default() }
    }

    fn txn(&mut self, request: TxnRequest) -> Result<TxnResponse, StoreError> {
        let succeeded = request.compare.iter().all(|compare| self.holds(compare));
        let operations = if succeeded { request.success } else { request.failure };
        let requests: Vec<Request> =
            operations.into_iter().filter_map(|operation| operation.request).collect();
        for request in &requests {
            if let Request::RequestPut(put) = request
                && self.ended_leases.contains(&put.lease)
            {
                return Err(StoreError::LeaseNotFound);
            }
        }
        let responses = self.commit(|state| {
            requests.into_iter().map(|request| state.execute(request)).collect::<Vec<_>>()
        });
        Ok(TxnResponse { header: self.header(), succeeded, responses })
    }

    fn holds(&self, compare: &Compare) -> bool {
        let Some(TargetUnion::CreateRevision(revision)) = compare.target_union else {
            panic!("an unknown comparison: {compare:?}");
        };
        self.keys.get(&compare.key).map_or(0, |kv| kv.create_revision) == revision
    }

    fn execute(&mut self, request: Request) -> ResponseOp {
        let response = match request {
            Request::RequestRange(range) => Response::ResponseRange(self.range(&range)),
            Request::RequestPut(put) => {
                self.put(put);
                Response::ResponsePut(PutResponse::default())
            }
            Request::RequestDeleteRange(delete) => {
                self.delete(&delete.key);
                Response::ResponseDeleteRange(DeleteRangeResponse::default())
            }
            Request::RequestTxn(_) => panic!("no algorithm nests transactions"),
        };
        ResponseOp { response: Some(response) }
    }
}

fn is_within(key: &Bytes, start: &Bytes, end: &Bytes) -> bool {
    if end.is_empty() { key == start } else { key >= start && key < end }
}

pub(crate) struct MemoryWatcher {
    store: MemoryKeyspace,
    request: WatchCreateRequest,
    outages: usize,
    /// Whether the empty response that confirms the watch's creation has been returned.
    is_confirmed: bool,
}

impl MemoryWatcher {
    fn poll(&mut self, context: &Context<'_>) -> Poll<Result<WatchResponse, StoreError>> {
        let mut state = self.store.state();
        if self.outages != state.outages {
            return Poll::Ready(Err(StoreError::Stopped));
        }
        let start = &mut self.request.start_revision;
        if *start <= state.compacted {
            return Poll::Ready(Err(StoreError::Compacted));
        }
        let filters = &self.request.filters;
        let is_wanted = |event: &&Event| {
            let kv = event.kv.as_ref().expect("events have keys");
            kv.mod_revision >= *start
                && is_within(&kv.key, &self.request.key, &self.request.range_end)
                && !filters.contains(&match event.r#type() {
                    EventType::Put => FilterType::Noput.into(),
                    EventType::Delete => FilterType::Nodelete.into(),
                })
        };
        let events: Vec<Event> = state.history.iter().filter(is_wanted).cloned().collect();
        if events.is_empty() && mem::replace(&mut self.is_confirmed, true) {
            state.wakers.push(context.waker().clone());
            return Poll::Pending;
        }
        if !events.is_empty() {
            *start = state.revision + 1;
        }
        Poll::Ready(Ok(WatchResponse { header: state.header(), events, ..Default::default() }))
    }
}

impl Keyspace for MemoryKeyspace {
    type Error = StoreError;
    type Watcher = MemoryWatcher;

    async fn range(&self, request: RangeRequest) -> Result<RangeResponse, StoreError> {
        self.random_delay().await;
        let response = {
            let mut state = self.state();
            state.reads += 1;
            state.range(&request)
        };
        self.random_delay().await;
        Ok(response)
    }

    async fn txn(&self, request: TxnRequest) -> Result<TxnResponse, StoreError> {
        self.random_delay().await;
        let response = self.state().txn(request);
        self.random_delay().await;
        response
    }

    async fn watch(&self, request: WatchCreateRequest) -> Result<MemoryWatcher, StoreError> {
        self.random_delay().await;
        let outages = self.state().outages;
        Ok(MemoryWatcher { store: self.clone(), request, outages, is_confirmed: false })
    }

    async fn next(watcher: &mut MemoryWatcher) -> Result<WatchResponse, StoreError> {
        let response = poll_fn(|context| watcher.poll(context)).await;
        watcher.store.random_delay().await;
        response
    }

    fn is_compacted(error: &StoreError) -> bool {
        *error == StoreError::Compacted
    }

    fn spawn(&self, work: impl Future<Output = ()> + Send + 'static) {
        self.spawner.spawn(work);
    }

    fn pending_requests(&self) -> &PendingLockRequests {
        &self.pending_requests
    }
}
