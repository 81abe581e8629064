//! A regular gRPC client based on `tonic`, and a closed-loop workload that uses it.
//!
//! Like an application's client, and unlike [`wire`](crate::wire), it builds and encodes each
//! request, and decodes each response.

use std::sync::{Arc, LazyLock};
use std::time::{Duration, Instant};
use std::{mem, thread};

use bytes::Bytes;
use fastrand::Rng;
use futures_util::{StreamExt, stream};
use parking_lot::Mutex;
use proto::etcdserverpb::kv_client::KvClient;
use proto::etcdserverpb::lease_client::LeaseClient;
use proto::etcdserverpb::maintenance_client::MaintenanceClient;
use proto::etcdserverpb::watch_client::WatchClient;
use proto::etcdserverpb::watch_request::RequestUnion;
use proto::etcdserverpb::{
    CompactionRequest, LeaseKeepAliveRequest, PutRequest, PutResponse, RangeRequest, RangeResponse,
    StatusRequest, StatusResponse, TxnRequest, TxnResponse, WatchCreateRequest, WatchRequest,
    WatchResponse,
};
use tls::Connector;
use tokio::runtime::Builder;
use tokio::task::JoinSet;
use tokio::time::timeout_at;
use tonic::metadata::{Ascii, MetadataValue};
use tonic::transport::{Channel, Endpoint};
use tonic::{Request, Response, Status, Streaming};

use crate::closed_loop::{DRAIN_TIMEOUT, LoadParams};
use crate::message::{RandomText, key};
use crate::outcome::{LoadOutcome, UsageMeter};
use crate::request::{
    Cursor, Load, MISSING_KEYS_ERROR, MIX_PUT_PERCENT, PREFIX, put_if_exists, range_from,
};
use crate::usage::cores;
use crate::wire::BenchError;

/// The timeout for opening a connection. The servers run on this machine.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);

/// The maximum response size. `tonic`'s default of 4 MiB is too small for a range over all keys.
const MESSAGE_BYTES_MAX: usize = 1 << 30;

/// A buffer of random text. Each value is a slice of it.
static NOISE: LazyLock<Bytes> = LazyLock::new(|| RandomText::new(1).into_bytes());

/// The members that receive a workload, and how to connect to them.
#[derive(Clone, Debug)]
pub(crate) struct Destination {
    /// The members' URLs. Connections are assigned to them in round-robin order.
    pub(crate) endpoints: Vec<String>,
    /// How many connections the clients share.
    pub(crate) connections: usize,
    /// A user's auth token, if authentication is enabled.
    pub(crate) token: Option<String>,
    /// Opens the connections, if the members require TLS.
    pub(crate) tls: Option<Connector>,
}

impl Destination {
    pub(crate) fn new(endpoints: Vec<String>, connections: usize) -> Self {
        Self { endpoints, connections, token: None, tls: None }
    }

    /// Opens the connection with this number.
    pub(crate) async fn connect(&self, number: usize) -> Result<Stub, BenchError> {
        let url = &self.endpoints[number % self.endpoints.len()];
        let failed = |error| BenchError(format!("cannot connect to {url}: {error:?}"));
        let endpoint = Endpoint::from_shared(url.clone()).map_err(failed)?;
        let endpoint = endpoint.connect_timeout(CONNECT_TIMEOUT);
        let channel = match self.tls.clone() {
            Some(connector) => endpoint.connect_with_connector(connector).await,
            None => endpoint.connect().await,
        };
        let channel = channel.map_err(failed)?;
        let token = self.token.as_deref().map(str::parse::<MetadataValue<Ascii>>).transpose();
        let token = token.map_err(|error| BenchError(format!("the token is invalid: {error}")))?;
        let kv = KvClient::new(channel.clone()).max_decoding_message_size(MESSAGE_BYTES_MAX);
        Ok(Stub { kv, channel, token })
    }
}

/// A gRPC client for one member. Its clones share the connection. Errors are returned as text for
/// the report.
#[derive(Clone, Debug)]
pub(crate) struct Stub {
    kv: KvClient<Channel>,
    channel: Channel,
    token: Option<MetadataValue<Ascii>>,
}

impl Stub {
    /// Sends the next request of a workload, and checks that the response has the expected keys.
    pub(crate) async fn send_next(
        &mut self,
        load: Load,
        cursor: &mut Cursor,
    ) -> Result<(), String> {
        match load {
            Load::Get { keys, serializable } => {
                let request = RangeRequest { serializable, ..random_get(keys, &mut cursor.rng) };
                self.expect_keys(request, 1).await
            }
            Load::Mix { keys, .. } if cursor.rng.usize(..100) >= MIX_PUT_PERCENT => {
                self.expect_keys(random_get(keys, &mut cursor.rng), 1).await
            }
            Load::Mix { keys, value_bytes } | Load::Put { keys, value_bytes } => {
                self.put(random_put(keys, value_bytes, &mut cursor.rng)).await.map(drop)
            }
            Load::Txn { keys, value_bytes } => {
                let txn = put_if_exists(random_put(keys, value_bytes, &mut cursor.rng));
                check(self.txn(txn).await?.succeeded)
            }
            Load::Range { keys } => self.expect_keys(range_from(0, 0, 0), keys).await,
            Load::Page { keys, limit } => {
                let (from, revision) = cursor.page;
                let page = self.range(range_from(from, limit, revision)).await?;
                let current = page.header.map_or(0, |header| header.revision.unsigned_abs());
                check(page.kvs.len() == cursor.advance_page(keys, limit, current))
            }
        }
    }

    /// Sends a range request, and checks that the response has exactly `keys` keys.
    pub(crate) async fn expect_keys(
        &mut self,
        range: RangeRequest,
        keys: usize,
    ) -> Result<(), String> {
        check(self.range(range).await?.kvs.len() == keys)
    }

    pub(crate) async fn put(&mut self, put: PutRequest) -> Result<PutResponse, String> {
        let request = self.request(put);
        message(self.kv.put(request).await)
    }

    /// Renews a lease on a new stream, like `KeepAliveOnce` in etcd's Go client.
    pub(crate) async fn keep_alive(&self, id: i64) -> Result<(), String> {
        let request = self.request(stream::iter([LeaseKeepAliveRequest { id }]));
        let mut leases = LeaseClient::new(self.channel.clone());
        let mut responses = message(leases.lease_keep_alive(request).await)?;
        match responses.message().await.map_err(|status| describe(&status))? {
            Some(response) if response.ttl > 0 => Ok(()),
            _ => Err("the lease was not renewed".to_owned()),
        }
    }

    pub(crate) async fn txn(&mut self, txn: TxnRequest) -> Result<TxnResponse, String> {
        let request = self.request(txn);
        message(self.kv.txn(request).await)
    }

    pub(crate) async fn compact(&mut self, revision: i64) -> Result<(), String> {
        let request = self.request(CompactionRequest { revision, physical: false });
        message(self.kv.compact(request).await).map(drop)
    }

    pub(crate) async fn status(&self) -> Result<StatusResponse, String> {
        let request = self.request(StatusRequest::default());
        message(MaintenanceClient::new(self.channel.clone()).status(request).await)
    }

    /// Creates a watch on a new stream, and waits for the confirmation. Returns the stream of later
    /// responses.
    pub(crate) async fn watch(
        &self,
        create: WatchCreateRequest,
    ) -> Result<Streaming<WatchResponse>, String> {
        let first = WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) };
        // Keep the request stream open, because kine closes the response stream when it ends.
        let request = self.request(stream::iter([first]).chain(stream::pending()));
        let client = WatchClient::new(self.channel.clone());
        let mut client = client.max_decoding_message_size(MESSAGE_BYTES_MAX);
        let mut responses = message(client.watch(request).await)?;
        match responses.message().await.map_err(|status| describe(&status))? {
            Some(response) if response.created && !response.canceled => Ok(responses),
            other => Err(format!("the watcher was not created: {other:?}")),
        }
    }

    pub(crate) async fn range(&mut self, range: RangeRequest) -> Result<RangeResponse, String> {
        let request = self.request(range);
        message(self.kv.range(request).await)
    }

    fn request<T>(&self, message: T) -> Request<T> {
        let mut request = Request::new(message);
        if let Some(token) = &self.token {
            request.metadata_mut().insert("token", token.clone());
        }
        request
    }
}

/// One client of a closed-loop workload, which tracks its own position in the workload.
pub(crate) trait LoadClient: Send + 'static {
    /// Sends the next request, and checks its response.
    fn send_next(&mut self, stub: &mut Stub) -> impl Future<Output = Result<(), String>> + Send;
}

impl LoadClient for (Load, Cursor) {
    async fn send_next(&mut self, stub: &mut Stub) -> Result<(), String> {
        stub.send_next(self.0, &mut self.1).await
    }
}

/// Runs a workload, and measures the resource usage of the processes `pids` during the measurement
/// window.
pub(crate) fn run(
    destination: &Destination,
    load: Load,
    params: LoadParams,
    pids: &[u32],
) -> Result<LoadOutcome, BenchError> {
    run_clients(destination, |client| (load, Cursor::new(client)), params, pids)
}

/// Like [`run`], but calls `new_client` with each client's number to create the clients.
///
/// The connections are divided among one thread per core, because a single thread would limit the
/// throughput of a fast server. Each thread has its own runtime, so no request moves between
/// threads.
pub(crate) fn run_clients<A: LoadClient>(
    destination: &Destination,
    new_client: impl Fn(usize) -> A + Sync,
    params: LoadParams,
    pids: &[u32],
) -> Result<LoadOutcome, BenchError> {
    LazyLock::force(&NOISE);
    let connections = destination.connections.min(params.clients).max(1);
    let threads = cores().min(connections);
    let window_start = Instant::now() + params.warmup;
    let window_end = window_start + params.measured;
    let group =
        ClientGroup { clients: params.clients, connections, threads, window_start, window_end };
    let new_client = &new_client;
    thread::scope(|scope| {
        let spawn = |number| {
            scope.spawn(move || block_on(group.run_thread(destination, new_client, number)))
        };
        let running: Vec<_> = (0..threads).map(spawn).collect();
        let mut outcome = LoadOutcome::default();
        thread::sleep(window_start.saturating_duration_since(Instant::now()));
        let meter = UsageMeter::start(pids)?;
        thread::sleep(window_end.saturating_duration_since(Instant::now()));
        meter.stop(&mut outcome)?;
        // Responses are counted until `window_end`, even if this thread wakes up late.
        outcome.measured = params.measured;
        for clients in running {
            outcome.merge(clients.join().expect("the clients do not panic")?);
        }
        Ok(outcome)
    })
}

/// Runs a future on a new single-threaded runtime.
pub(crate) fn block_on<T>(
    clients: impl Future<Output = Result<T, BenchError>>,
) -> Result<T, BenchError> {
    Builder::new_current_thread().enable_all().build()?.block_on(clients)
}

/// The clients of a closed-loop workload, and their distribution over connections and threads.
#[derive(Clone, Copy, Debug)]
struct ClientGroup {
    clients: usize,
    connections: usize,
    threads: usize,
    window_start: Instant,
    window_end: Instant,
}

impl ClientGroup {
    /// Returns the connections that a thread serves, each with the numbers of its clients.
    fn connections_of_thread(self, thread: usize) -> Vec<(usize, Vec<usize>)> {
        let clients = |first: usize| (first..self.clients).step_by(self.connections).collect();
        (thread..self.connections).step_by(self.threads).map(|n| (n, clients(n))).collect()
    }

    async fn run_thread<A: LoadClient>(
        self,
        destination: &Destination,
        new_client: &impl Fn(usize) -> A,
        thread: usize,
    ) -> Result<LoadOutcome, BenchError> {
        let outcome = Arc::new(Mutex::new(LoadOutcome::default()));
        let mut tasks = JoinSet::new();
        for (connection, clients) in self.connections_of_thread(thread) {
            let stub = destination.connect(connection).await?;
            for client in clients {
                tasks.spawn(self.run_client(
                    stub.clone(),
                    new_client(client),
                    Arc::clone(&outcome),
                ));
            }
        }
        let all_ended =
            timeout_at((self.window_end + DRAIN_TIMEOUT).into(), tasks.join_all()).await.is_ok();
        let mut outcome = mem::take(&mut *outcome.lock());
        if !all_ended {
            outcome.record_failure(format!("no response within {DRAIN_TIMEOUT:?}"));
        }
        Ok(outcome)
    }

    async fn run_client(
        self,
        mut stub: Stub,
        mut client: impl LoadClient,
        outcome: Arc<Mutex<LoadOutcome>>,
    ) {
        let mut sent_at = Instant::now();
        while sent_at < self.window_end {
            let result = client.send_next(&mut stub).await;
            let now = Instant::now();
            match result {
                Ok(()) if now >= self.window_start && now <= self.window_end => {
                    outcome.lock().record(now - sent_at)
                }
                Ok(()) => outcome.lock().total_responses += 1,
                Err(reason) => outcome.lock().record_failure(reason),
            }
            sent_at = now;
        }
    }
}

/// Returns a value that does not compress well.
pub(crate) fn random_value(bytes: usize, rng: &mut Rng) -> Bytes {
    let at = rng.usize(..NOISE.len() - bytes);
    NOISE.slice(at..at + bytes)
}

fn random_get(keys: usize, rng: &mut Rng) -> RangeRequest {
    RangeRequest { key: key(PREFIX, rng.usize(..keys)).into(), ..RangeRequest::default() }
}

pub(crate) fn random_put(keys: usize, value_bytes: usize, rng: &mut Rng) -> PutRequest {
    let value = random_value(value_bytes, rng);
    PutRequest { key: key(PREFIX, rng.usize(..keys)).into(), value, ..PutRequest::default() }
}

fn message<T>(response: Result<Response<T>, Status>) -> Result<T, String> {
    response.map(Response::into_inner).map_err(|status| describe(&status))
}

fn describe(status: &Status) -> String {
    format!("{} (gRPC code {})", status.message(), i32::from(status.code()))
}

fn check(is_complete: bool) -> Result<(), String> {
    if is_complete { Ok(()) } else { Err(MISSING_KEYS_ERROR.to_owned()) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn clients_are_assigned_to_connections_and_threads_round_robin() {
        let now = Instant::now();
        let group = ClientGroup {
            clients: 7,
            connections: 3,
            threads: 2,
            window_start: now,
            window_end: now,
        };
        assert_eq!(group.connections_of_thread(0), [(0, vec![0, 3, 6]), (2, vec![2, 5])]);
        assert_eq!(group.connections_of_thread(1), [(1, vec![1, 4])]);
    }

    #[test]
    fn puts_use_existing_keys_and_different_values() {
        let mut rng = Rng::with_seed(1);
        let one = random_put(1, 4_096, &mut rng);
        let other = random_put(1, 4_096, &mut rng);
        assert_eq!((one.key.to_vec(), one.value.len()), (key(PREFIX, 0), 4_096));
        assert_ne!(one.value, other.value);
    }
}
