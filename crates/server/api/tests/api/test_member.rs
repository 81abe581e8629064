//! The test fixture: one member with in-memory storage, and clients that call it without a socket.

use std::convert::Infallible;
use std::path::PathBuf;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use api::{Api, Logins, Options};
use axum::Router;
use axum::body::Body;
use axum::http::{Request, Response};
use backend::{MemBackend, MemDisk};
use budget::Memory;
use bytes::Buf;
use gateway::Gateway;
use grpc::Grpc;
use host::testing::{ELECTION_TIMEOUT, MockTransportState};
use host::{Config, Inbox, MemberComponents, MemberHandle, SpaceMonitor, bootstrap, start};
use http_body_util::BodyExt;
use identity::{AuthToken, Passwords};
use port::{Access, MetricsLevel, Port};
use proto::etcdserverpb::auth_client::AuthClient;
use proto::etcdserverpb::cluster_client::ClusterClient;
use proto::etcdserverpb::kv_client::KvClient;
use proto::etcdserverpb::lease_client::LeaseClient;
use proto::etcdserverpb::maintenance_client::MaintenanceClient;
use proto::etcdserverpb::watch_client::WatchClient;
use proto::etcdserverpb::{PutRequest, RangeRequest, StatusRequest, StatusResponse};
use proto::v3electionpb::election_client::ElectionClient;
use proto::v3lockpb::lock_client::LockClient;
use raft::Raft;
use raftlog::Identity;
use raftlog::memory::Disk;
use state::{Member, Published};
use tempfile::TempDir;
use tokio::runtime::Handle as Runtime;
use tokio::sync::watch;
use tonic::codegen::Service;
use tonic::{Code, Status};
use transport::memory::Network;
use transport::{Peer, PeerProgram};
use units::{ClusterId, NodeId};
use urls::Scheme;

pub(crate) use harness::within;

pub(crate) const CLUSTER: ClusterId = ClusterId(0xc1);
pub(crate) const MEMBER: NodeId = NodeId(0x8e9e);

/// A small request size limit, so that a test can exceed it.
pub(crate) const REQUEST_BYTES_MAX: usize = 100_000;
pub(crate) const TXN_OPS_MAX: usize = 4;
pub(crate) const QUOTA_BYTES: u64 = 1 << 20;
/// A lease TTL, in seconds, that is longer than any test.
pub(crate) const TTL: i64 = 3600;
/// A substring of the error for a lease query that timed out waiting for the state machine.
pub(crate) const APPLY_TIMEOUT: &str = "waiting for the applied index";
pub(crate) const COMPACTED_ERROR: &str = "etcdserver: mvcc: required revision has been compacted";
pub(crate) const FUTURE_REVISION_ERROR: &str =
    "etcdserver: mvcc: required revision is a future revision";
/// The lowest bcrypt cost, so that tests are fast.
const BCRYPT_COST: u64 = 4;

/// The client port with its front ends.
pub(crate) type ClientPort = Port<Grpc>;

/// A running member: the only voter of its cluster, or a learner in that cluster.
pub(crate) struct TestMember {
    pub(crate) handle: MemberHandle,
    pub(crate) api: Api,
    pub(crate) stopping: watch::Sender<bool>,
    pub(crate) client_port: ClientPort,
    pub(crate) peers: Router,
    network: Network,
    _dir: TempDir,
}

impl TestMember {
    pub(crate) async fn new() -> Self {
        Self::with_peer_binary(Some(PeerProgram::Etcd([3, 5, 1]))).await
    }

    /// Starts a member whose mock transport reports `peer_binary` as the server that each peer last
    /// ran.
    pub(crate) async fn with_peer_binary(peer_binary: Option<PeerProgram>) -> Self {
        Self::start(Network::default(), MEMBER, peer_binary, Memory::unlimited(), Some(QUOTA_BYTES))
            .await
    }

    /// Starts a member with this memory limit and no storage quota.
    pub(crate) async fn with_memory(limit: u64) -> Self {
        Self::start(Network::default(), MEMBER, None, Memory::new(limit), None).await
    }

    /// Starts another member, which must already have been added to this member's cluster.
    pub(crate) async fn start_peer(&self, id: NodeId) -> Self {
        Self::start(self.network.clone(), id, None, Memory::unlimited(), Some(QUOTA_BYTES)).await
    }

    async fn start(
        network: Network,
        id: NodeId,
        peer_binary: Option<PeerProgram>,
        memory: Memory,
        quota_bytes: Option<u64>,
    ) -> Self {
        let dir = TempDir::new().expect("failed to create a temporary directory");
        let log = Disk::new();
        let mut opened =
            log.create(Identity { node: id, cluster: CLUSTER }).expect("creation failed");
        let urls = vec!["http://127.0.0.1:2380".to_owned()];
        let mut peers = Vec::new();
        if id == MEMBER {
            let (name, client_urls) = Default::default();
            let member = Member { id: id.0, peer_urls: urls, is_learner: false, name, client_urls };
            bootstrap(&mut opened, &[member]).expect("bootstrap failed");
        } else {
            peers.push(Peer { id: MEMBER, urls });
        }
        let inbox = Arc::new(Inbox::default());
        let binaries = Arc::new(MockTransportState {
            unlisted_peers: peer_binary,
            ..MockTransportState::default()
        });
        let components = MemberComponents {
            log: opened,
            backend: Arc::new(MemBackend::open(&MemDisk::new()).expect("creation failed")),
            consensus: Box::new(|now, config, start| Box::new(Raft::new(now, config, start))),
            transport: binaries.transport(id, network.join(CLUSTER, id, inbox.clone()), &inbox),
            inbox,
            space: SpaceMonitor::for_directories(&[]),
            runtime: Runtime::current(),
            memory,
            high_water_mark: None,
            removal_claims: None,
        };
        let config = config(id, dir.path().join("snapshots"), quota_bytes);
        let handle = start(components, config, peers).expect("failed to start");
        within("the member", handle.ready()).await.expect("the member stopped");
        let stopping = watch::Sender::new(false);
        let options = Options {
            txn_ops_max: TXN_OPS_MAX,
            request_bytes_max: REQUEST_BYTES_MAX,
            election_timeout: ELECTION_TIMEOUT,
            slow_read: Duration::from_millis(100),
            peer_schemes: &[Scheme::Http, Scheme::Https],
        };
        let logins = Logins {
            tokens: AuthToken::Simple,
            passwords: Passwords::new(BCRYPT_COST),
            uses_client_certs: true,
        };
        let api = Api::new(handle.clone(), options, logins, stopping.subscribe());
        let api = api.with_locks(concurrency::over);
        let mut port_options =
            port::Options::new(options.message_bytes_max(), stopping.subscribe());
        port_options.metrics = MetricsLevel::Extensive;
        port_options.hooks = api.hooks();
        let calls = Grpc::new(api.services(), port_options);
        let port =
            Port::new(calls.clone(), Access::default()).with_front_end(Gateway::new(calls.clone()));
        let api = api.with_metrics(move |page| calls.write_metrics(page));
        Self {
            handle,
            stopping,
            client_port: port.with_router(api.http()),
            peers: api.peer_router(),
            api,
            network,
            _dir: dir,
        }
    }

    pub(crate) fn kv(&self) -> KvClient<InProcessChannel> {
        KvClient::new(self.channel())
    }

    pub(crate) fn watch(&self) -> WatchClient<InProcessChannel> {
        WatchClient::new(self.channel())
    }

    pub(crate) fn lease(&self) -> LeaseClient<InProcessChannel> {
        LeaseClient::new(self.channel())
    }

    pub(crate) fn cluster(&self) -> ClusterClient<InProcessChannel> {
        ClusterClient::new(self.channel())
    }

    pub(crate) fn auth(&self) -> AuthClient<InProcessChannel> {
        AuthClient::new(self.channel())
    }

    pub(crate) fn lock(&self) -> LockClient<InProcessChannel> {
        LockClient::new(self.channel())
    }

    pub(crate) fn election(&self) -> ElectionClient<InProcessChannel> {
        ElectionClient::new(self.channel())
    }

    pub(crate) fn maintenance(&self) -> MaintenanceClient<InProcessChannel> {
        MaintenanceClient::new(self.channel())
    }

    /// Returns the client port in the form that tonic's generated clients need.
    pub(crate) fn channel(&self) -> InProcessChannel {
        InProcessChannel(self.client_port.clone())
    }

    /// Waits until the member's applied state meets a condition.
    pub(crate) async fn wait_until(
        &self,
        description: &str,
        condition: impl Fn(&Published) -> bool,
    ) {
        let mut published = self.handle.keyspace().watch_published();
        drop(
            within(description, published.wait_for(|state| condition(state)))
                .await
                .expect("the member stopped"),
        );
    }

    pub(crate) async fn status(&self) -> StatusResponse {
        self.maintenance().status(StatusRequest {}).await.expect("the call failed").into_inner()
    }

    /// Sends an HTTP request to the client port, and returns the response head and body.
    pub(crate) async fn http_request(&self, request: Request<Body>) -> (Response<()>, String) {
        let mut router = self.client_port.clone();
        let response =
            within("a response", router.call(request)).await.expect("routers do not fail");
        let (head, body) = response.into_parts();
        let body =
            within("the body", body.collect()).await.expect("failed to read body").to_bytes();
        let text = String::from_utf8(body.to_vec()).expect("invalid UTF-8");
        (Response::from_parts(head, ()), text)
    }
}

/// Adapts the client port's response bodies to the type that tonic's generated clients need.
#[derive(Clone)]
pub(crate) struct InProcessChannel(ClientPort);

impl<B> Service<Request<B>> for InProcessChannel
where
    ClientPort: Service<Request<B>, Response = Response<grpc::GrpcBody>, Error = Infallible>,
    <ClientPort as Service<Request<B>>>::Future: Send + 'static,
{
    type Response = Response<Body>;
    type Error = Infallible;
    type Future = Pin<Box<dyn Future<Output = Result<Response<Body>, Infallible>> + Send>>;

    fn poll_ready(&mut self, context: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        self.0.poll_ready(context)
    }

    fn call(&mut self, request: Request<B>) -> Self::Future {
        let response = self.0.call(request);
        let plain = |mut data: services::Data| data.copy_to_bytes(data.remaining());
        Box::pin(async move {
            let body = |body: grpc::GrpcBody| {
                Body::new(body.map_frame(move |frame| frame.map_data(plain)))
            };
            Ok(response.await?.map(body))
        })
    }
}

fn config(id: NodeId, spool: PathBuf, quota_bytes: Option<u64>) -> Config {
    let mut config = host::testing::config(id, spool);
    config.name = "one".to_owned();
    config.client_urls = vec!["http://127.0.0.1:2379".to_owned()];
    config.state.lease.ttl_min_s = 2;
    config.state.quota_bytes = quota_bytes;
    config.request_bytes_max = REQUEST_BYTES_MAX;
    config
}

pub(crate) fn put(key: &str, value: &str) -> PutRequest {
    let key = key.to_owned().into();
    let value = value.to_owned().into();
    PutRequest { key, value, ..PutRequest::default() }
}

pub(crate) fn get(key: &'static str, range_end: &'static str) -> RangeRequest {
    RangeRequest { key: key.into(), range_end: range_end.into(), ..RangeRequest::default() }
}

/// Retries a lease query until it does not time out. The member waits only one second for its state
/// machine to catch up, which may be too short on a busy machine.
pub(crate) async fn retry_on_apply_timeout<T>(
    mut call: impl AsyncFnMut() -> Result<T, Status>,
) -> Result<T, Status> {
    within("a response", async {
        loop {
            match call().await {
                Err(status) if status.message().contains(APPLY_TIMEOUT) => {}
                result => return result,
            }
        }
    })
    .await
}

/// Asserts that a request failed with this code and message.
#[track_caller]
pub(crate) fn assert_refused<T: std::fmt::Debug>(
    result: Result<T, Status>,
    code: Code,
    message: &str,
) {
    let status = result.expect_err(message);
    assert_eq!((status.code(), status.message()), (code, message));
}
