//! Starts a server for a script and runs the steps on it. Requests and responses are sent as raw
//! bytes over gRPC.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::{Buf, BufMut, Bytes};
use integration::postgres::Postgres;
use integration::{Cluster, Relay, Server, WAIT_MAX, eventually};
use prost::Message;
use prost_reflect::{DynamicMessage, MethodDescriptor};
use proto::etcdserverpb::{AuthenticateRequest, AuthenticateResponse, StatusRequest};
use tokio::runtime::{Builder, Runtime};
use tokio::time::{Instant, timeout};
use tonic::client::Grpc;
use tonic::codec::{Codec, DecodeBuf, Decoder, EncodeBuf, Encoder};
use tonic::codegen::http::uri::PathAndQuery;
use tonic::transport::{Channel, Endpoint};
use tonic::{Request, Status};

use crate::callers::{Caller, Callers};
use crate::calls::StartedCall;
use crate::certificates::{CLIENT_CERTIFICATES, Certificates};
use crate::route::{self, Route, start_proxy};
use crate::script::{Script, Step};
use crate::step_result::{RpcError, ServerUrls, StepResult};
use crate::streams::WatchStream;

/// A server times out a request after 7 s. On a busy machine, the response may take longer.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(30);

/// The flow-control window of a watch stream. It is large enough for all events, because the server
/// groups the events of a slow stream depending on timing.
const WINDOW_BYTES: u32 = 64 << 20;

/// The interval between two checks for a written key.
const CHECK_INTERVAL: Duration = Duration::from_millis(5);

/// Short timeouts, so that the single member soon becomes the leader. The minimum lease TTL depends
/// on them too, so all servers have the same flags. Passwords are hashed with the lowest cost,
/// because scripts have many of them.
const FLAGS: [&str; 3] = ["--heartbeat-interval=20", "--election-timeout=200", "--bcrypt-cost=4"];

/// The first release of etcd that always recovers correctly from SIGKILL.
const FIRST_SAFE_TO_KILL: (u32, u32, u32) = (3, 5, 3);

/// The maximum number of runs of a script, if the leader of a journal steps down each time.
const ATTEMPTS_MAX: usize = 3;

/// A running server, a connection to it, and the watch streams on it.
pub(crate) struct Session {
    cluster: Cluster,
    /// The PostgreSQL server that holds the log, if the cluster uses a journal.
    database: Option<Arc<Postgres>>,
    /// Whether the member lost its leadership before a `restart` step killed it.
    had_election: bool,
    /// The member to which requests are sent.
    position: usize,
    /// The proxy to which requests are sent, if they take that route.
    proxy: Option<Relay>,
    runtime: Runtime,
    channel: Channel,
    callers: Callers,
    /// The certificates of callers, if the server accepts them.
    certificates: Option<Certificates>,
    streams: BTreeMap<u8, WatchStream>,
    calls: BTreeMap<u8, StartedCall>,
    addresses: ServerUrls,
    /// The highest revision in any response so far.
    revision: i64,
}

impl Session {
    /// Starts a server without data, with these additional flags.
    pub(crate) fn start(server: &Server, flags: &[String]) -> Self {
        Self::start_via(Route::for_server(server), server, flags)
    }

    fn start_via(route: Route, server: &Server, flags: &[String]) -> Self {
        let flags: Vec<&str> = FLAGS.into_iter().chain(flags.iter().map(String::as_str)).collect();
        let database = (route == Route::Journal).then(route::database);
        let mut cluster = match &database {
            Some(database) => route::prepare_journaled(database, 1, &flags),
            None => Cluster::prepare(server, 1, &flags),
        };
        let certificates =
            flags.contains(&CLIENT_CERTIFICATES).then(|| Certificates::prepare(&mut cluster));
        cluster.start_all();
        Self { database, ..Self::connect_via(route, cluster, certificates) }
    }

    /// Connects to the first member of a running cluster.
    pub(crate) fn connect_to(cluster: Cluster) -> Self {
        Self::connect_via(Route::Direct, cluster, None)
    }

    fn connect_via(route: Route, cluster: Cluster, certificates: Option<Certificates>) -> Self {
        let runtime = Builder::new_current_thread().enable_all().build();
        let runtime = runtime.expect("a Tokio runtime can be created");
        let member = &cluster.members[0];
        let addresses =
            ServerUrls { client_url: member.client_url.clone(), peer_url: member.peer_url.clone() };
        await_cluster_version(&cluster);
        // A proxy cannot forward its clients' certificates.
        let proxy = (route == Route::Proxy && certificates.is_none())
            .then(|| start_proxy(&addresses.client_url));
        let url = proxy.as_ref().map_or(&addresses.client_url, |proxy| &proxy.url);
        let channel = connect(&runtime, url);
        Self {
            cluster,
            database: None,
            had_election: false,
            position: 0,
            proxy,
            runtime,
            channel,
            callers: Callers::default(),
            certificates,
            streams: BTreeMap::new(),
            calls: BTreeMap::new(),
            addresses,
            revision: 0,
        }
    }

    /// Sends further requests directly to another member. Callers keep their tokens.
    pub(crate) fn switch_member(&mut self, position: usize) {
        let member = &self.cluster.members[position];
        self.addresses =
            ServerUrls { client_url: member.client_url.clone(), peer_url: member.peer_url.clone() };
        self.channel = connect(&self.runtime, &member.client_url);
        self.position = position;
    }

    /// Returns the server binary of the member to which requests are sent.
    pub(crate) fn server(&self) -> &Server {
        self.cluster.members[self.position].server()
    }

    /// Runs a whole script on a new server, and returns one result per step. An additional result
    /// at the end contains the watch responses that no step has received.
    pub(crate) fn run(server: &Server, script: &Script) -> Vec<StepResult> {
        Self::run_via(Route::for_server(server), server, script)
    }

    /// Like `run`, but via `route`. The script is retried if a stalled database has caused an
    /// election, because requests may fail during it.
    pub(crate) fn run_via(route: Route, server: &Server, script: &Script) -> Vec<StepResult> {
        let mut results = Vec::new();
        for _ in 0..ATTEMPTS_MAX {
            let mut session = Self::start_via(route, server, &script.flags);
            results = script.steps.iter().map(|step| session.run_step(step, None)).collect();
            let has_stepped_down = session.has_stepped_down();
            results.push(session.finish());
            if !has_stepped_down {
                break;
            }
        }
        results
    }

    /// Runs a step. If `other` has another server's result for it, a `settle` step waits until as
    /// many events have arrived. Otherwise, it waits for a progress notification.
    pub(crate) fn run_step(&mut self, step: &Step, other: Option<&StepResult>) -> StepResult {
        let result = match step {
            Step::As(caller) => {
                self.switch_caller(caller);
                StepResult::default()
            }
            Step::Call { method, request } => {
                self.call(step, method, request.encode_to_vec().into())
            }
            Step::Cancel { call } => {
                self.cancel(*call);
                StepResult::default()
            }
            Step::Next { call } => match self.calls.get_mut(call) {
                Some(call) => self.runtime.block_on(call.next(RESPONSE_TIMEOUT, &self.addresses)),
                None => StepResult::default(),
            },
            Step::Restart => {
                self.restart();
                StepResult::default()
            }
            Step::Start { call, method, request } => {
                self.start_call(*call, method, request);
                StepResult::default()
            }
            Step::Settle { stream } => match self.streams.get_mut(stream) {
                Some(stream) => self.runtime.block_on(stream.settle(self.revision, other)),
                None => StepResult::default(),
            },
            Step::Watch { stream, .. } => {
                let stream = self.streams.entry(*stream).or_insert_with(|| {
                    let grpc = grpc(self.channel.clone());
                    let auth_header = self.callers.auth_header();
                    WatchStream::open(&self.runtime, grpc, auth_header, &self.addresses)
                });
                self.runtime.block_on(stream.request(step.request(), self.revision))
            }
        };
        self.revision = self.revision.max(result.revision());
        result
    }

    /// Returns the watch responses that no step has received.
    pub(crate) fn finish(mut self) -> StepResult {
        let mut rest = StepResult::default();
        for stream in self.streams.values_mut() {
            rest.messages.extend(self.runtime.block_on(stream.receive_remaining()).messages);
        }
        rest
    }

    fn call(&mut self, step: &Step, method: &MethodDescriptor, request: Bytes) -> StepResult {
        let grpc = grpc(self.channel.clone());
        let request = self.callers.auth_header().attach(request);
        let mut bodies = Vec::new();
        let rpc = call_raw(grpc, method, request, |body| bodies.push(body));
        let rpc = async { timeout(RESPONSE_TIMEOUT, rpc).await };
        let error = match self.runtime.block_on(rpc) {
            Ok(end) => end.as_ref().err().map(rpc_error),
            Err(_) => Some(RpcError::timed_out(RESPONSE_TIMEOUT)),
        };
        if let ([body], true) = (&bodies[..], step.calls("Auth.Authenticate")) {
            let response = AuthenticateResponse::decode(body.clone());
            let token = response.expect("the server sends valid messages").token;
            self.callers.record(step.request::<AuthenticateRequest>().name, token);
        }
        StepResult { error, ..StepResult::from_call(step, &bodies, &self.addresses) }
    }

    fn switch_caller(&mut self, caller: &Caller) {
        if let Caller::Certificate(name) = caller {
            let certificates = self.certificates.as_ref();
            let certificates = certificates.expect("the script starts with --client-cert-auth");
            self.channel = self.runtime.block_on(certificates.connect(name));
        }
        self.callers.current = caller.clone();
    }

    /// Starts a call. If it may wait for a lock, this waits until it responds or writes its key,
    /// because the order of these keys matters.
    fn start_call(&mut self, number: u8, method: &MethodDescriptor, request: &DynamicMessage) {
        let grpc = grpc(self.channel.clone());
        let step = Step::Call { method: method.clone(), request: request.clone() };
        let request = self.callers.auth_header().attach(request.encode_to_vec().into());
        let mut call = StartedCall::start(&self.runtime, grpc, step, request);
        let deadline = Instant::now() + RESPONSE_TIMEOUT;
        while !method.is_server_streaming()
            && !self.runtime.block_on(call.wait_for_response(CHECK_INTERVAL))
            && !self.has_new_revision()
            && Instant::now() < deadline
        {}
        self.calls.insert(number, call);
    }

    /// Cancels a call. Waits until the server has deleted the key of a canceled call.
    fn cancel(&mut self, number: u8) {
        let was_started = self.calls.remove(&number).is_some();
        let deadline = Instant::now() + RESPONSE_TIMEOUT;
        while was_started && !self.has_new_revision() && Instant::now() < deadline {}
    }

    /// Returns whether the server has a higher revision than any response so far. This cannot be
    /// determined if the caller is not a user.
    fn has_new_revision(&mut self) -> bool {
        let known = self.revision;
        self.run_step(&Step::call("Maintenance.Status", &StatusRequest::default()), None);
        self.revision > known
    }

    /// Returns whether the only member of a journal cluster has stepped down.
    fn has_stepped_down(&mut self) -> bool {
        self.had_election || self.database.is_some() && self.cluster.had_unplanned_election()
    }

    fn restart(&mut self) {
        self.had_election = self.has_stepped_down();
        self.streams.clear();
        self.calls.clear();
        let member = &mut self.cluster.members[self.position];
        // Older releases may apply entries twice after SIGKILL. See `known.rs`.
        if member.server().version >= FIRST_SAFE_TO_KILL {
            member.kill();
        } else {
            member.terminate();
        }
        member.start();
        let direct = &self.addresses.client_url;
        // Restart the proxy too, because its first write on the dead connection could fail.
        self.proxy = self.proxy.take().map(|_| start_proxy(direct));
        let url = self.proxy.as_ref().map_or(direct, |proxy| &proxy.url);
        self.channel = connect(&self.runtime, url);
    }
}

/// Waits until the cluster version is set. A server is ready earlier, but rejects some requests
/// until then.
fn await_cluster_version(cluster: &Cluster) {
    let client = cluster.members[0].client();
    eventually(WAIT_MAX, "the cluster's version", || match client.http_get("version") {
        Ok((200, text)) if !text.contains("not_decided") => Ok(()),
        other => Err(format!("{other:?}")),
    });
}

/// Converts a gRPC status to its comparable form.
pub(crate) fn rpc_error(status: &Status) -> RpcError {
    RpcError { code: status.code() as i32, message: status.message().to_owned() }
}

/// Returns the HTTP path of a method.
pub(crate) fn path(method: &MethodDescriptor) -> PathAndQuery {
    let path = format!("/{}/{}", method.parent_service().full_name(), method.name());
    path.parse().expect("names are made of letters and dots")
}

/// Returns an endpoint for this URL, with large flow-control windows.
pub(crate) fn endpoint(url: &str) -> Endpoint {
    let endpoint = Endpoint::from_shared(url.to_owned()).expect("the URL of a member is valid");
    endpoint.initial_stream_window_size(WINDOW_BYTES).initial_connection_window_size(WINDOW_BYTES)
}

fn connect(runtime: &Runtime, url: &str) -> Channel {
    let connected = runtime.block_on(endpoint(url).connect());
    connected.expect("a server that is ready can be reached")
}

fn grpc(channel: Channel) -> Grpc<Channel> {
    Grpc::new(channel).max_decoding_message_size(usize::MAX)
}

/// Sends a request and passes each response to `on_response`.
///
/// # Errors
///
/// Returns the gRPC status if the call fails.
pub(crate) async fn call_raw(
    mut grpc: Grpc<Channel>,
    method: &MethodDescriptor,
    request: Request<Bytes>,
    mut on_response: impl FnMut(Bytes),
) -> Result<(), Status> {
    grpc.ready().await.map_err(|error| Status::unavailable(error.to_string()))?;
    let mut stream = grpc.server_streaming(request, path(method), RawCodec).await?.into_inner();
    while let Some(body) = stream.message().await? {
        on_response(body);
    }
    Ok(())
}

/// A codec that does not decode messages, so that their original bytes can be compared.
#[derive(Clone, Copy, Debug)]
pub(crate) struct RawCodec;

impl Codec for RawCodec {
    type Encode = Bytes;
    type Decode = Bytes;
    type Encoder = Self;
    type Decoder = Self;

    fn encoder(&mut self) -> Self {
        Self
    }

    fn decoder(&mut self) -> Self {
        Self
    }
}

impl Encoder for RawCodec {
    type Item = Bytes;
    type Error = Status;

    fn encode(&mut self, item: Bytes, into: &mut EncodeBuf<'_>) -> Result<(), Status> {
        into.put(item);
        Ok(())
    }
}

impl Decoder for RawCodec {
    type Item = Bytes;
    type Error = Status;

    fn decode(&mut self, from: &mut DecodeBuf<'_>) -> Result<Option<Bytes>, Status> {
        Ok(Some(from.copy_to_bytes(from.remaining())))
    }
}
