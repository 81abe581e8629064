//! Simulates the API servers of a very large Kubernetes cluster.
//!
//! Updates are compare-and-swap transactions that arrive at a fixed rate. Each resource type has
//! its own connection to each member.

use std::mem;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicUsize, Ordering::Relaxed};
use std::time::{Duration, Instant};

use bytes::Bytes;
use futures_util::{StreamExt, TryStreamExt, stream};
use integration::eventually;
use parking_lot::Mutex;
use proto::etcdserverpb::kv_client::KvClient;
use proto::etcdserverpb::request_op::Request;
use proto::etcdserverpb::response_op::Response;
use proto::etcdserverpb::watch_client::WatchClient;
use proto::etcdserverpb::watch_request::RequestUnion;
use proto::etcdserverpb::{
    CompactionRequest, PutRequest, RangeRequest, RequestOp, TxnRequest, WatchCreateRequest,
    WatchRequest,
};
use tls::Connector;
use tokio::runtime::{Builder, Runtime};
use tokio::sync::Semaphore;
use tokio::task::JoinHandle;
use tokio::time::{sleep, sleep_until};
use tonic::Status;
use tonic::transport::{Channel, Endpoint};

use super::deployment::{Deployment, STEP_TIMEOUT};
use super::ledger::ObjectLedger;
use super::values::{PODS_PREFIX, Values, timestamp_of};
use crate::histogram::Histogram;
use crate::message::key_number;
use crate::mtls::bench_error;
use crate::pace::Pace;
use crate::request::write_if_unchanged;
use crate::watch::prefix_end;
use crate::wire::BenchError;

/// The maximum number of nodes that Kubernetes supports, and the size of a node's Lease object.
const NODES: usize = 5_000;
const NODE_LEASE_BYTES: usize = 450;

/// There is one watcher per API server.
const WATCHERS: usize = 3;

/// The maximum number of updates in flight. This bounds the generator's memory when a server falls
/// behind. Time spent waiting for a permit counts as latency.
const IN_FLIGHT_MAX: u32 = 500;

/// The size and the concurrency of the transactions that create the objects.
const FILL_BYTES: usize = 200_000;
const FILL_PUTS_MAX: usize = 128;
const FILL_REQUESTS: usize = 8;

/// The number of keys per page in the final check. Such a page stays below gRPC's default message
/// size limit.
const PAGE_KEYS: i64 = 20_000;

const RETRY_DELAY: Duration = Duration::from_millis(100);

#[derive(Clone)]
pub(super) struct Workload {
    pub(super) pods: usize,
    pub(super) values: Values,
    /// The update rate for pods. Node leases are updated at the same rate, in addition.
    pub(super) updates_per_second: u32,
}

/// The clients' measurements for one period. Latencies are measured from a write's scheduled start.
#[derive(Default)]
pub(super) struct Latencies {
    pub(super) writes: Histogram,
    pub(super) events: Histogram,
    pub(super) failed_writes: u64,
}

/// A running workload.
pub(super) struct Traffic {
    runtime: Runtime,
    connector: Connector,
    shared: Arc<SharedState>,
    resources: [Arc<ResourceLoad>; 2],
    writers: Vec<JoinHandle<()>>,
}

#[derive(Default)]
struct SharedState {
    latencies: Mutex<Latencies>,
    /// A description of the first lost write or event.
    violation: Mutex<Option<String>>,
    /// The last revision that each watcher has received.
    watched: [AtomicI64; WATCHERS],
    is_stopping: AtomicBool,
}

struct ResourceLoad {
    prefix: &'static str,
    objects: usize,
    values: Values,
    origin: Instant,
    channels: Mutex<Vec<Channel>>,
    /// The index of the channel that carries updates. It advances after a failure.
    write_channel: AtomicUsize,
    ledger: Mutex<ObjectLedger>,
    shared: Arc<SharedState>,
}

impl Traffic {
    /// Creates the objects, compacts the history, and starts the workload.
    pub(super) fn start(
        deployment: &mut Deployment,
        workload: &Workload,
    ) -> Result<Self, BenchError> {
        let runtime = Builder::new_multi_thread().worker_threads(1).enable_all().build()?;
        let shared = Arc::new(SharedState::default());
        let resources = [
            (PODS_PREFIX, workload.pods, workload.values.clone()),
            ("/registry/leases/", NODES, Values::random(NODE_LEASE_BYTES)),
        ];
        let resources = resources.map(|(prefix, objects, values)| {
            let ledger = Mutex::new(ObjectLedger::new(Vec::new(), 0));
            let (channels, write_channel) = Default::default();
            let origin = Instant::now();
            let shared = Arc::clone(&shared);
            let resource = ResourceLoad {
                prefix,
                objects,
                values,
                origin,
                channels,
                write_channel,
                ledger,
                shared,
            };
            Arc::new(resource)
        });
        let connector = deployment.secured.grpc_connector.clone();
        let mut this = Self { runtime, connector, shared, resources, writers: Vec::new() };
        this.connect(deployment)?;
        let [pods, leases] = this.resources.clone();
        this.runtime.block_on(leases.fill(0))?;
        let revision = this.runtime.block_on(pods.fill(WATCHERS))?;
        this.compact(revision)?;
        this.connect(deployment)?;
        for watcher in 0..WATCHERS {
            this.shared.watched[watcher].store(revision, Relaxed);
            this.runtime.spawn(Arc::clone(&pods).watch(watcher));
        }
        let pace = Pace::new(Instant::now(), workload.updates_per_second);
        this.writers.extend([pods, leases].map(|it| this.runtime.spawn(it.write(pace))));
        Ok(this)
    }

    /// Reconnects to the members that are currently running, and directs updates to their leader.
    pub(super) fn connect(&self, deployment: &mut Deployment) -> Result<(), BenchError> {
        let urls = deployment.endpoints_leader_first();
        let _entered = self.runtime.enter();
        for resource in &self.resources {
            let channels = urls.iter().map(|url| {
                let endpoint = Endpoint::from_shared(url.clone()).map_err(bench_error)?;
                Ok(endpoint
                    .timeout(STEP_TIMEOUT)
                    .connect_with_connector_lazy(self.connector.clone()))
            });
            *resource.channels.lock() = channels.collect::<Result<_, BenchError>>()?;
            resource.write_channel.store(0, Relaxed);
        }
        Ok(())
    }

    /// Returns and resets the measurements since the previous call.
    pub(super) fn take_latencies(&self) -> Latencies {
        mem::take(&mut self.shared.latencies.lock())
    }

    /// Returns the newest revision that all watchers have received.
    pub(super) fn watched_revision(&self) -> i64 {
        self.shared.watched.iter().map(|last| last.load(Relaxed)).fold(i64::MAX, i64::min)
    }

    /// Runs a physical compaction, and returns its duration.
    pub(super) fn compact(&self, revision: i64) -> Result<Duration, BenchError> {
        let began = Instant::now();
        let request = CompactionRequest { revision, physical: true };
        self.runtime.block_on(self.resources[0].client().compact(request)).map_err(bench_error)?;
        Ok(began.elapsed())
    }

    /// Stops the workload. Fails if a write or an event was lost, or if the members' hashes differ.
    pub(super) fn finish(mut self, deployment: &mut Deployment) -> Result<(), BenchError> {
        self.shared.is_stopping.store(true, Relaxed);
        for writer in mem::take(&mut self.writers) {
            self.runtime.block_on(writer).map_err(bench_error)?;
        }
        self.connect(deployment)?;
        for resource in &self.resources {
            self.runtime.block_on(resource.check_store())?;
        }
        eventually(STEP_TIMEOUT, "the events of all writes", || {
            let is_decided = self.shared.violation.lock().is_some()
                || self.resources[0].ledger.lock().are_watchers_caught_up();
            is_decided.then_some(()).ok_or("a watcher lacks some")
        });
        deployment.secured.cluster.wait_for_same_hashes();
        self.shared.violation.lock().take().map_or(Ok(()), |violation| Err(BenchError(violation)))
    }
}

impl ResourceLoad {
    /// Returns an object's key. Consecutive objects are in different namespaces, so keys are not
    /// created in sorted order.
    fn key(&self, object: usize) -> Bytes {
        format!("{}namespace-{:03}/object-{object:010}", self.prefix, object % 500).into()
    }

    fn channel(&self, position: usize) -> Channel {
        let channels = self.channels.lock();
        channels[position % channels.len()].clone()
    }

    fn client(&self) -> KvClient<Channel> {
        KvClient::new(self.channel(self.write_channel.load(Relaxed)))
    }

    fn record_violation(&self, checked: Result<(), String>) {
        if let Err(violation) = checked {
            self.shared.violation.lock().get_or_insert(format!("{}: {violation}", self.prefix));
        }
    }

    /// Creates the objects, and returns the last revision.
    async fn fill(&self, watchers: usize) -> Result<i64, BenchError> {
        let puts = (FILL_BYTES / self.values.mean_bytes()).clamp(1, FILL_PUTS_MAX);
        let requests = stream::iter((0..self.objects).step_by(puts)).map(async |first| {
            let objects = first..self.objects.min(first + puts);
            let success = objects.clone().map(|object| {
                let key = self.key(object);
                let value = self.values.with_timestamp(object, Duration::ZERO);
                let put = PutRequest { key, value, ..PutRequest::default() };
                RequestOp { request: Some(Request::RequestPut(put)) }
            });
            let request = TxnRequest { success: success.collect(), ..TxnRequest::default() };
            let header = self.client().txn(request).await?.into_inner().header;
            Ok::<_, Status>(vec![header.unwrap_or_default().revision; objects.len()])
        });
        let revisions = requests.buffered(FILL_REQUESTS).try_concat().await.map_err(bench_error)?;
        let last = revisions.iter().copied().fold(0, i64::max);
        *self.ledger.lock() = ObjectLedger::new(revisions, watchers);
        Ok(last)
    }

    /// Updates random objects until the workload stops, and then waits for the last responses.
    async fn write(self: Arc<Self>, pace: Pace) {
        let mut rng = fastrand::Rng::with_seed(2);
        let permits = Arc::new(Semaphore::new(IN_FLIGHT_MAX as usize));
        for number in (0..).take_while(|_| !self.shared.is_stopping.load(Relaxed)) {
            let due = pace.due(number);
            sleep_until(due.into()).await;
            let permit = Arc::clone(&permits).acquire_owned().await;
            let (object, compared) = loop {
                let object = rng.usize(..self.objects);
                if let Some(revision) = self.ledger.lock().begin_update(object) {
                    break (object, revision);
                }
            };
            let this = Arc::clone(&self);
            tokio::spawn(async move {
                this.update(object, compared, due).await;
                drop(permit);
            });
        }
        drop(permits.acquire_many(IN_FLIGHT_MAX).await);
    }

    async fn update(&self, object: usize, mut compared: i64, due: Instant) {
        let key = self.key(object);
        let value = self.values.with_timestamp(object, due - self.origin);
        let position = self.write_channel.load(Relaxed);
        let revision = loop {
            let request = write_if_unchanged(&key, compared, Some(value.clone()), 0);
            let Ok(response) = self.client().txn(request).await else { break None };
            let mut response = response.into_inner();
            if response.succeeded {
                break Some(response.header.unwrap_or_default().revision);
            }
            let stored = match response.responses.pop().and_then(|read| read.response) {
                Some(Response::ResponseRange(mut range)) => range.kvs.pop(),
                _ => None,
            };
            compared = stored.map_or(0, |stored| stored.mod_revision);
            self.record_violation(self.ledger.lock().check_stored(object, compared));
        };
        self.ledger.lock().end_update(object, revision);
        let mut latencies = self.shared.latencies.lock();
        latencies.writes.record(due.elapsed());
        if revision.is_none() {
            latencies.failed_writes += 1;
            self.write_channel.fetch_max(position + 1, Relaxed);
        }
    }

    /// Watches all objects, and resumes at the next member whenever the stream breaks.
    async fn watch(self: Arc<Self>, watcher: usize) {
        for position in watcher..=usize::MAX {
            // Errors are expected, because members are stopped on purpose. `finish` detects a
            // watcher that cannot resume.
            drop(self.watch_on_channel(self.channel(position), watcher).await);
            sleep(RETRY_DELAY).await;
        }
    }

    async fn watch_on_channel(&self, channel: Channel, watcher: usize) -> Result<(), Status> {
        let last = &self.shared.watched[watcher];
        let create = WatchCreateRequest {
            key: self.prefix.into(),
            range_end: prefix_end(self.prefix).into(),
            start_revision: last.load(Relaxed) + 1,
            prev_kv: true,
            ..WatchCreateRequest::default()
        };
        let create = WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) };
        let mut client = WatchClient::new(channel).max_decoding_message_size(usize::MAX);
        let requests = stream::iter([create]).chain(stream::pending());
        let mut responses = client.watch(requests).await?.into_inner();
        while let Some(response) = responses.message().await? {
            if response.canceled {
                self.record_violation(Err(format!("watcher {watcher} was canceled: {response:?}")));
            }
            for event in response.events {
                let stored = event.kv.unwrap_or_default();
                let previous = event.prev_kv.as_ref();
                let Some((object, due)) = key_number(&stored.key).zip(timestamp_of(&stored.value))
                else {
                    self.record_violation(Err(format!(
                        "an event for {:?} was not written",
                        stored.key
                    )));
                    continue;
                };
                let revision = stored.mod_revision;
                self.record_violation(
                    self.ledger.lock().check_event(watcher, object, revision, previous),
                );
                last.store(revision, Relaxed);
                self.shared.latencies.lock().events.record((self.origin + due).elapsed());
            }
        }
        Ok(())
    }

    /// Checks that the store has the last acknowledged write of every object.
    async fn check_store(&self) -> Result<(), BenchError> {
        let key = self.prefix.into();
        let range_end = prefix_end(self.prefix).into();
        let mut page = RangeRequest { key, range_end, ..RangeRequest::default() };
        page.keys_only = true;
        page.limit = PAGE_KEYS;
        let mut found = 0;
        loop {
            let keys =
                self.client().range(page.clone()).await.map_err(bench_error)?.into_inner().kvs;
            let Some(last) = keys.last() else { break };
            page.key = [&last.key[..], &[0]].concat().into();
            for (object, stored) in keys.iter().filter_map(|it| Some((key_number(&it.key)?, it))) {
                self.record_violation(self.ledger.lock().check_stored(object, stored.mod_revision));
                found += 1;
            }
        }
        if found != self.objects {
            self.record_violation(Err(format!("{found} of {} objects exist", self.objects)));
        }
        Ok(())
    }
}
