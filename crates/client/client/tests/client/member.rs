//! A mock etcd member: a gRPC server that records calls and returns scripted replies.

mod auth;

use std::collections::VecDeque;
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::thread;
use std::time::Duration;

use client::{Client, Options};
use futures_util::{Stream, stream};
use harness::WAIT_MAX;
use parking_lot::Mutex;
use prost::Message;
use proto::etcdserverpb::auth_server::AuthServer;
use proto::etcdserverpb::kv_server::{Kv, KvServer};
use proto::etcdserverpb::lease_server::{Lease, LeaseServer};
use proto::etcdserverpb::watch_request::RequestUnion;
use proto::etcdserverpb::watch_server::{Watch, WatchServer};
use proto::etcdserverpb::{
    CompactionRequest, CompactionResponse, DeleteRangeRequest, LeaseGrantRequest,
    LeaseGrantResponse, LeaseKeepAliveRequest, LeaseKeepAliveResponse, LeaseLeasesRequest,
    LeaseLeasesResponse, LeaseRevokeRequest, LeaseRevokeResponse, LeaseTimeToLiveRequest,
    LeaseTimeToLiveResponse, PutRequest, RangeRequest, ResponseHeader, TxnRequest,
    WatchCreateRequest, WatchRequest, WatchResponse,
};
use proto::mvccpb::KeyValue;
use proto::spliced;
use proto::v3lockpb::lock_server::{Lock, LockServer};
use proto::v3lockpb::{LockRequest, LockResponse, UnlockRequest, UnlockResponse};
use tokio::runtime::{self, Runtime};
use tokio::sync::mpsc;
use tonic::transport::Server;
use tonic::transport::server::TcpIncoming;
use tonic::{Request, Response, Status, Streaming};

pub(crate) use harness::soon;

/// A mock member. It runs on its own runtime, so that it can shut down with all its connections at
/// once.
pub(crate) struct MockMember {
    pub(crate) address: SocketAddr,
    script: Arc<Script>,
    runtime: Option<Runtime>,
    /// The watch streams that clients open.
    pub(crate) watches: mpsc::UnboundedReceiver<MockWatchStream>,
    /// The keep-alive streams that clients open.
    pub(crate) keep_alives: mpsc::UnboundedReceiver<MockKeepAliveStream>,
}

/// The replies to the next calls, and the calls received so far.
#[derive(Default)]
pub(crate) struct Script {
    replies: Mutex<VecDeque<ScriptedReply>>,
    calls: Mutex<Vec<RecordedCall>>,
}

/// How the member replies to a call.
pub(crate) enum ScriptedReply {
    /// Succeeds with the default response, like an unscripted call.
    Accept,
    /// Responds with this encoded message.
    Message(Vec<u8>),
    /// Rejects the call with this status.
    Reject(Status),
    /// Never responds.
    Hang,
    /// Aborts the call while processing it, which the client sees as a transport error.
    Abort,
}

/// A call that the member received.
#[derive(Clone, Debug, Eq, PartialEq)]
pub(crate) struct RecordedCall {
    pub(crate) method: &'static str,
    pub(crate) leader_required: bool,
    pub(crate) has_timeout: bool,
    pub(crate) token: Option<String>,
}

/// The server side of a bidirectional stream, which the test drives.
pub(crate) struct MockStream<Q, A> {
    pub(crate) requests: Streaming<Q>,
    pub(crate) responses: mpsc::UnboundedSender<Result<A, Status>>,
    pub(crate) leader_required: bool,
    pub(crate) token: Option<String>,
}

pub(crate) type MockWatchStream = MockStream<WatchRequest, WatchResponse>;
pub(crate) type MockKeepAliveStream = MockStream<LeaseKeepAliveRequest, LeaseKeepAliveResponse>;

impl MockMember {
    pub(crate) fn start() -> Self {
        Self::start_at(harness::free_address().parse().expect("it is an address"))
    }

    /// Starts a member at `address`, for example to restart one that has shut down.
    pub(crate) fn start_at(address: SocketAddr) -> Self {
        let runtime = runtime::Builder::new_multi_thread()
            .worker_threads(1)
            .enable_all()
            .build()
            .expect("a runtime starts");
        let script = Arc::new(Script::default());
        let (watch_sender, watches) = mpsc::unbounded_channel();
        let (keep_alive_sender, keep_alives) = mpsc::unbounded_channel();
        let service = Arc::new(MockService {
            script: Arc::clone(&script),
            watches: watch_sender,
            keep_alives: keep_alive_sender,
        });
        let incoming = {
            let _entered = runtime.enter();
            TcpIncoming::bind(address).expect("the address is free")
        };
        runtime.spawn(async move {
            Server::builder()
                .add_service(AuthServer::from_arc(Arc::clone(&service)))
                .add_service(KvServer::from_arc(Arc::clone(&service)))
                .add_service(LockServer::from_arc(Arc::clone(&service)))
                .add_service(WatchServer::from_arc(Arc::clone(&service)))
                .add_service(LeaseServer::from_arc(service))
                .serve_with_incoming(incoming)
                .await
                .expect("the server serves");
        });
        Self { address, script, runtime: Some(runtime), watches, keep_alives }
    }

    /// Queues the reply to a future call. Calls succeed when the queue is empty.
    pub(crate) fn push_reply(&self, reply: ScriptedReply) {
        self.script.replies.lock().push_back(reply);
    }

    pub(crate) fn calls(&self) -> Vec<RecordedCall> {
        self.script.calls.lock().clone()
    }

    pub(crate) fn methods(&self) -> Vec<&'static str> {
        self.calls().iter().map(|call| call.method).collect()
    }

    /// Shuts the member down and closes all its sockets.
    pub(crate) fn shut_down(&mut self) {
        let runtime = self.runtime.take().expect("the member runs");
        // Shutting down a runtime blocks, which is not allowed on another runtime's thread.
        let shutdown = thread::spawn(move || runtime.shutdown_timeout(WAIT_MAX));
        shutdown.join().expect("a runtime ends");
    }

    /// Waits for the next watch stream that a client opens.
    pub(crate) async fn watch_stream(&mut self) -> MockWatchStream {
        soon(self.watches.recv()).await.expect("the member serves")
    }

    /// Waits for the next keep-alive stream that a client opens.
    pub(crate) async fn keep_alive_stream(&mut self) -> MockKeepAliveStream {
        soon(self.keep_alives.recv()).await.expect("the member serves")
    }
}

impl Drop for MockMember {
    fn drop(&mut self) {
        if let Some(runtime) = self.runtime.take() {
            runtime.shutdown_background();
        }
    }
}

/// Starts `N` members, and returns them with a client.
pub(crate) fn cluster<const N: usize>() -> ([MockMember; N], Client) {
    let members: [MockMember; N] = std::array::from_fn(|_| MockMember::start());
    let endpoints = members.iter().map(|member| member.address.to_string());
    let client = Client::new(options(endpoints)).expect("these are endpoints");
    (members, client)
}

/// Returns options whose timeouts expire only if a test hangs, and which effectively disable pings.
pub(crate) fn options(endpoints: impl IntoIterator<Item = String>) -> Options {
    Options {
        connect_timeout: WAIT_MAX,
        timeout: Some(WAIT_MAX),
        keep_alive_every: Duration::from_secs(86_400),
        ..Options::new(endpoints)
    }
}

/// Advances the client's Tokio clock. This lets tests use durations far longer than any delay on a
/// busy machine.
pub(crate) async fn advance_clock(time: Duration) {
    // Let the client's tasks set their timers first.
    tokio::task::yield_now().await;
    tokio::time::pause();
    tokio::time::advance(time).await;
    tokio::time::resume();
}

/// The lease TTL in tests, in seconds. It is so long that only [`advance_clock`] makes it elapse.
pub(crate) const TTL: i64 = 3000;

/// The interval between renewals of a lease with this [`TTL`].
pub(crate) const RENEW_INTERVAL: Duration = Duration::from_secs(TTL.unsigned_abs() / 3);

impl<Q, A> MockStream<Q, A> {
    pub(crate) async fn request(&mut self) -> Q {
        soon(self.requests.message())
            .await
            .expect("the stream is open")
            .expect("the client sends a request")
    }

    pub(crate) fn respond(&self, reply: A) {
        self.responses.send(Ok(reply)).expect("the stream is open");
    }

    pub(crate) fn fail(&self, status: Status) {
        self.responses.send(Err(status)).expect("the stream is open");
    }
}

impl MockWatchStream {
    pub(crate) async fn next_request(&mut self) -> RequestUnion {
        self.request().await.request_union.expect("the request is not empty")
    }

    /// Waits for a create request, and confirms it with this watch ID and revision.
    pub(crate) async fn accept_create(
        &mut self,
        watch_id: i64,
        revision: i64,
    ) -> WatchCreateRequest {
        let RequestUnion::CreateRequest(request) = self.next_request().await else {
            panic!("a watch is expected to begin")
        };
        self.respond(WatchResponse { created: true, ..response(watch_id, revision) });
        request
    }
}

impl MockKeepAliveStream {
    /// Waits for a keep-alive request, and responds with this TTL.
    pub(crate) async fn renew(&mut self, ttl: i64) {
        let LeaseKeepAliveRequest { id } = self.request().await;
        self.respond(LeaseKeepAliveResponse { header: None, id, ttl });
    }
}

/// Returns a response without events for this watch at this revision.
pub(crate) fn response(watch_id: i64, revision: i64) -> WatchResponse {
    let header = Some(ResponseHeader { revision, ..ResponseHeader::default() });
    WatchResponse { header, watch_id, ..WatchResponse::default() }
}

struct MockService {
    script: Arc<Script>,
    watches: mpsc::UnboundedSender<MockWatchStream>,
    keep_alives: mpsc::UnboundedSender<MockKeepAliveStream>,
}

impl MockService {
    async fn record_and_reply<M, R: Default + Message>(
        &self,
        method: &'static str,
        request: &Request<M>,
    ) -> Result<Response<R>, Status> {
        let call = RecordedCall {
            method,
            leader_required: leader_required(request),
            has_timeout: request.metadata().contains_key("grpc-timeout"),
            token: token(request),
        };
        self.script.calls.lock().push(call);
        let reply = self.script.replies.lock().pop_front();
        match reply {
            None | Some(ScriptedReply::Accept) => Ok(Response::new(R::default())),
            Some(ScriptedReply::Message(message)) => {
                Ok(Response::new(R::decode(&message[..]).expect("it is a message of this type")))
            }
            Some(ScriptedReply::Reject(status)) => Err(status),
            Some(ScriptedReply::Hang) => std::future::pending().await,
            Some(ScriptedReply::Abort) => panic!("the connection's task ends here"),
        }
    }
}

fn leader_required<M>(request: &Request<M>) -> bool {
    request.metadata().get("hasleader").is_some_and(|value| value == "true")
}

fn token<M>(request: &Request<M>) -> Option<String> {
    let token = request.metadata().get("token")?;
    Some(token.to_str().expect("tokens are ASCII").to_owned())
}

type BoxedResponses<A> = Pin<Box<dyn Stream<Item = Result<A, Status>> + Send>>;

/// Hands a newly opened stream to the test, and returns the RPC's response stream.
fn hand_to_test<Q, A: Send + 'static, B: 'static>(
    request: Request<Streaming<Q>>,
    to: &mpsc::UnboundedSender<MockStream<Q, A>>,
    convert: impl Fn(A) -> B + Send + Copy + 'static,
) -> Response<BoxedResponses<B>> {
    let leader_required = leader_required(&request);
    let token = token(&request);
    let (responses, mut receiver) = mpsc::unbounded_channel::<Result<A, Status>>();
    // The receiver is gone if the test does not wait for further streams.
    drop(to.send(MockStream { requests: request.into_inner(), responses, leader_required, token }));
    let outgoing = stream::poll_fn(move |context| {
        receiver.poll_recv(context).map(|reply| reply.map(|reply| reply.map(convert)))
    });
    Response::new(Box::pin(outgoing))
}

fn spliced(response: WatchResponse) -> spliced::WatchResponse {
    spliced::WatchResponse::decode(&response.encode_to_vec()[..])
        .expect("both types have the same encoding")
}

/// Implements a gRPC service. Each method listed after the block records the call and returns the
/// next scripted reply.
macro_rules! scripted {
    (impl $service:ident { $($own:tt)* } $($method:ident: $request:ty => $response:ty,)*) => {
        #[tonic::async_trait]
        impl $service for MockService {
            $($own)*

            $(async fn $method(
                &self,
                request: Request<$request>,
            ) -> Result<Response<$response>, Status> {
                self.record_and_reply(stringify!($method), &request).await
            })*
        }
    };
}
use scripted;

scripted! {
    impl Kv {
        type RangeStreamStream = BoxedResponses<spliced::RangeStreamResponse>;

        async fn range_stream(
            &self,
            request: Request<RangeRequest>,
        ) -> Result<Response<Self::RangeStreamStream>, Status> {
            let reply: Response<()> = self.record_and_reply("range_stream", &request).await?;
            let chunk = |revision: Option<i64>, key: &str| {
                let kv = KeyValue { key: key.to_owned().into(), ..Default::default() };
                let header = |revision| ResponseHeader { revision, ..ResponseHeader::default() };
                let range_response = Some(spliced::RangeResponse {
                    header: revision.map(header),
                    kvs: [kv.encode_to_vec()].into_iter().collect(),
                    more: false,
                    count: if revision.is_some() { 2 } else { 0 },
                });
                Ok(spliced::RangeStreamResponse { range_response })
            };
            let chunks = [chunk(None, "a"), chunk(Some(7), "b")];
            Ok(reply.map(|()| Box::pin(stream::iter(chunks)) as BoxedResponses<_>))
        }
    }
    range: RangeRequest => spliced::RangeResponse,
    put: PutRequest => spliced::PutResponse,
    delete_range: DeleteRangeRequest => spliced::DeleteRangeResponse,
    txn: TxnRequest => spliced::TxnResponse,
    compact: CompactionRequest => CompactionResponse,
}

#[tonic::async_trait]
impl Watch for MockService {
    type WatchStream = BoxedResponses<spliced::WatchResponse>;

    async fn watch(
        &self,
        request: Request<Streaming<WatchRequest>>,
    ) -> Result<Response<Self::WatchStream>, Status> {
        Ok(hand_to_test(request, &self.watches, spliced))
    }
}

scripted! {
    impl Lease {
        type LeaseKeepAliveStream = BoxedResponses<LeaseKeepAliveResponse>;

        async fn lease_keep_alive(
            &self,
            request: Request<Streaming<LeaseKeepAliveRequest>>,
        ) -> Result<Response<Self::LeaseKeepAliveStream>, Status> {
            Ok(hand_to_test(request, &self.keep_alives, |reply| reply))
        }
    }
    lease_grant: LeaseGrantRequest => LeaseGrantResponse,
    lease_revoke: LeaseRevokeRequest => LeaseRevokeResponse,
    lease_time_to_live: LeaseTimeToLiveRequest => LeaseTimeToLiveResponse,
    lease_leases: LeaseLeasesRequest => LeaseLeasesResponse,
}

scripted! {
    impl Lock {}
    lock: LockRequest => LockResponse,
    unlock: UnlockRequest => UnlockResponse,
}
