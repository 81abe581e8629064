//! The HTTP endpoints of etcd's peer protocol: Raft streams, single posted messages (which etcd
//! calls the pipeline), snapshots, leases and probes. They are only served in a mixed cluster, and
//! return 404 in an etcdd-only cluster. The exception is the status endpoint that etcdd adds, which
//! reports whether the cluster is mixed.

use std::collections::BTreeSet;
use std::sync::Arc;

use axum::Router;
use axum::body::{Body, to_bytes};
use axum::extract::{Request, State};
use axum::http::request::Parts;
use axum::http::{HeaderMap, Method, StatusCode, header};
use axum::response::{IntoResponse, Response};
use axum::routing::any;
use bytes::Bytes;
use jiff::Timestamp;
use links::{HelloRejection, IncomingSnapshots};
use parking_lot::Mutex;
use tls::innermost;
use tokio::time;
use tracing::warn;
use transport::PeerProgram;
use units::NodeId;
use upkeep::peer_rpc::PeerResponse;

use crate::link::{EtcdDialer, EtcdPeers};
use crate::receiving::{self, TO_MISMATCH};
use crate::stream::StreamKind;
use crate::wire::{
    self, CLUSTER_ID, JSON, KEEP_ALIVE_PATH, PIPELINE_PATH, PROBING_PATH, PROTOBUF, SERVER_VERSION,
    SNAPSHOT_PATH, STATUS_PATH, STREAM_PREFIX, TIME_TO_LIVE_PATH,
};
use crate::{message, rpc, sending, snapshot};

/// The size limit for a lease request. It contains an ID and a flag, which take 15 bytes.
const LEASE_REQUEST_BYTES_MAX: usize = 1 << 10;

/// An etcdd-only cluster logs one warning for each etcd peer that it rejects. This is the maximum
/// number of such peers to remember, and exceeds the size of any cluster.
const LOGGED_CALLERS_MAX: usize = 64;

/// The sender ID for lease requests, in which etcd does not identify itself.
const ANONYMOUS: NodeId = NodeId(0);

/// The state shared by the endpoint handlers.
pub(crate) struct EtcdEndpoints {
    peers: Arc<EtcdPeers>,
    snapshots: IncomingSnapshots<EtcdDialer>,
    /// The rejected etcd peers for which a warning has already been logged.
    logged_callers: Mutex<BTreeSet<NodeId>>,
}

/// An HTTP error response: the status and the message.
struct HttpRejection(StatusCode, String);

impl HttpRejection {
    fn new(status: StatusCode, message: impl ToString) -> Self {
        Self(status, message.to_string())
    }

    fn bad_request(message: impl ToString) -> Self {
        Self::new(StatusCode::BAD_REQUEST, message)
    }

    fn not_found() -> Self {
        Self::new(StatusCode::NOT_FOUND, "404 page not found")
    }

    fn not_started() -> Self {
        Self::new(StatusCode::SERVICE_UNAVAILABLE, "the member has not started yet")
    }
}

impl IntoResponse for HttpRejection {
    fn into_response(self) -> Response {
        let Self(status, message) = self;
        (status, [(header::X_CONTENT_TYPE_OPTIONS, "nosniff")], message + "\n").into_response()
    }
}

impl EtcdEndpoints {
    pub(crate) fn new(peers: Arc<EtcdPeers>) -> Self {
        let snapshots = IncomingSnapshots::new(Arc::clone(peers.local()));
        Self { peers, snapshots, logged_callers: Mutex::default() }
    }

    pub(crate) fn router(self: Arc<Self>) -> Router {
        Router::new()
            .route(KEEP_ALIVE_PATH, any(handle_lease))
            .route(TIME_TO_LIVE_PATH, any(handle_lease))
            .route(PIPELINE_PATH, any(handle_raft))
            .route(SNAPSHOT_PATH, any(handle_raft))
            .route(&format!("{STREAM_PREFIX}{{*stream}}"), any(handle_raft))
            .route(PROBING_PATH, any(handle_probing))
            .route(STATUS_PATH, any(handle_status))
            .with_state(self)
    }

    /// Returns the version that this member reports to etcd. Fails with 404 unless the cluster is
    /// mixed.
    fn mixed_version(&self, headers: &HeaderMap) -> Result<[u16; 3], HttpRejection> {
        let Some(status) = self.peers.local().dialer.status() else {
            return Err(HttpRejection::not_found());
        };
        status.mixed_version.ok_or_else(|| {
            self.log_rejected_caller(headers);
            HttpRejection::not_found()
        })
    }

    /// Returns the caller's version if the cluster is etcdd-only, and has removed the caller. It
    /// must still learn that, or the members that a forced start has removed keep serving.
    fn version_of_removed_caller(&self, headers: &HeaderMap) -> Option<[u16; 3]> {
        let local = self.peers.local();
        local.dialer.status().filter(|status| status.mixed_version.is_none())?;
        let caller = wire::parse_hello(headers, local.options.id)?;
        let is_removed = caller.cluster == local.options.cluster
            && matches!(self.peers.admit(&caller), Err(HelloRejection::Removed));
        wire::parse_version(wire::header(headers, SERVER_VERSION)?).filter(|_| is_removed)
    }

    fn log_rejected_caller(&self, headers: &HeaderMap) {
        let options = &self.peers.local().options;
        let caller = wire::parse_hello(headers, options.id);
        let Some(caller) = caller.filter(|caller| caller.cluster == options.cluster) else {
            return;
        };
        let mut logged_callers = self.logged_callers.lock();
        if logged_callers.len() < LOGGED_CALLERS_MAX && logged_callers.insert(caller.from) {
            warn!(
                "local-member-id" = %options.id,
                "remote-peer-id" = %caller.from,
                "remote-peer-server-version" = wire::header(headers, SERVER_VERSION),
                "rejected a peer that runs etcd; it can take part only after \
                 `etcdctl migrate reopen`"
            );
        }
    }

    /// Validates the headers that identify a caller, and returns its member ID. A removed member is
    /// rejected with `removed_status`.
    fn validate_caller(
        &self,
        headers: &HeaderMap,
        version: [u16; 3],
        removed_status: StatusCode,
    ) -> Result<NodeId, HttpRejection> {
        const MISMATCH: StatusCode = StatusCode::PRECONDITION_FAILED;
        if !wire::is_compatible(headers, version) {
            return Err(HttpRejection::new(MISMATCH, "incompatible version"));
        }
        let local = self.peers.local();
        let caller = wire::parse_hello(headers, local.options.id).ok_or_else(|| {
            HttpRejection::bad_request("the id of a member or cluster is invalid")
        })?;
        self.peers.admit(&caller).map_err(|rejection| match rejection {
            HelloRejection::ClusterMismatch => HttpRejection::new(MISMATCH, rejection),
            HelloRejection::MemberMismatch => HttpRejection::new(MISMATCH, TO_MISMATCH),
            HelloRejection::Removed => HttpRejection::new(removed_status, rejection),
            HelloRejection::UnknownSender => HttpRejection::new(StatusCode::NOT_FOUND, rejection),
        })?;
        local.dialer.routing.send_if_modified(|routing| {
            !routing.peers.contains(&caller.from) && routing.unlisted.insert(caller.from)
        });
        Ok(caller.from)
    }

    fn serve_stream(&self, head: &Parts, version: [u16; 3]) -> Result<Response, HttpRejection> {
        require_method(head, &Method::GET)?;
        let from = self.validate_caller(&head.headers, version, StatusCode::GONE)?;
        let path = head.uri.path();
        let kind = StreamKind::ALL
            .into_iter()
            .find(|kind| path == format!("{STREAM_PREFIX}{}/{from}", kind.name()))
            .ok_or_else(|| HttpRejection::new(StatusCode::NOT_FOUND, "invalid path"))?;
        let remote = self.peers.get(from);
        let remote = remote.ok_or_else(|| {
            HttpRejection::new(StatusCode::NOT_FOUND, HelloRejection::UnknownSender)
        })?;
        let reported_version =
            wire::header(&head.headers, SERVER_VERSION).and_then(wire::parse_version);
        *remote.link.connection_state().last_inbound.lock() =
            head.extensions.get().copied().zip(reported_version.map(PeerProgram::Etcd));
        Ok(Response::new(sending::open_stream(&remote.link, kind)))
    }

    async fn receive_message(&self, from: NodeId, body: Body) -> Result<(), HttpRejection> {
        let local = self.peers.local();
        let bytes = self.read_body(body, local.options.frame_bytes_max).await?;
        // The member may have been removed while the body was being read.
        if self.peers.is_removed(from) {
            return Err(HttpRejection::new(StatusCode::FORBIDDEN, HelloRejection::Removed));
        }
        local.meters.for_peer(from).record_received(bytes.len());
        let message = message::decode(bytes).map_err(HttpRejection::bad_request)?;
        receiving::deliver(local, from, message).map_err(HttpRejection::bad_request)
    }

    /// Receives a snapshot. Returns once the sink has stored it, however long that takes.
    async fn receive_snapshot(&self, from: NodeId, body: Body) -> Result<(), HttpRejection> {
        let upload = snapshot::read_snapshot_header(body, from, self.peers.local().options.id);
        let upload = upload.await.map_err(HttpRejection::bad_request)?;
        let result = self.snapshots.receive_without_checksum(from, upload.header, upload.content);
        result.await.map_err(|error| HttpRejection::new(StatusCode::INTERNAL_SERVER_ERROR, error))
    }

    async fn serve_post(
        &self,
        head: &Parts,
        body: Body,
        version: [u16; 3],
    ) -> Result<Response, HttpRejection> {
        require_method(head, &Method::POST)?;
        let from = self.validate_caller(&head.headers, version, StatusCode::FORBIDDEN)?;
        let result = if head.uri.path() == SNAPSHOT_PATH {
            self.receive_snapshot(from, body).await
        } else {
            self.receive_message(from, body).await
        };
        result.map(|()| StatusCode::NO_CONTENT.into_response())
    }

    async fn read_body(&self, body: Body, bytes_max: usize) -> Result<Bytes, HttpRejection> {
        let timeout = self.peers.local().options.call_timeout;
        match time::timeout(timeout, to_bytes(body, bytes_max)).await {
            Ok(body_result) => {
                body_result.map_err(|error| HttpRejection::bad_request(innermost(&error)))
            }
            Err(_) => {
                Err(HttpRejection::new(StatusCode::REQUEST_TIMEOUT, "the body is incomplete"))
            }
        }
    }
}

fn require_method(head: &Parts, method: &Method) -> Result<(), HttpRejection> {
    if head.method == *method {
        return Ok(());
    }
    Err(HttpRejection::new(StatusCode::METHOD_NOT_ALLOWED, "Method Not Allowed"))
}

/// Serves the streams, the pipeline and snapshots.
async fn handle_raft(
    State(endpoints): State<Arc<EtcdEndpoints>>,
    request: Request,
) -> Result<Response, HttpRejection> {
    let (head, body) = request.into_parts();
    let version = match endpoints.version_of_removed_caller(&head.headers) {
        Some(version) => version,
        None => endpoints.mixed_version(&head.headers)?,
    };
    let outcome = if head.uri.path().starts_with(STREAM_PREFIX) {
        endpoints.serve_stream(&head, version)
    } else {
        endpoints.serve_post(&head, body, version).await
    };
    let cluster = endpoints.peers.local().options.cluster.to_string();
    let headers = [(CLUSTER_ID, cluster), (SERVER_VERSION, wire::format_version(version))];
    Ok((headers, outcome).into_response())
}

/// Serves the lease keep-alive and time-to-live requests that etcd forwards to the leader.
async fn handle_lease(
    State(endpoints): State<Arc<EtcdEndpoints>>,
    request: Request,
) -> Result<Response, HttpRejection> {
    let (head, body) = request.into_parts();
    let local = endpoints.peers.local();
    // Until the member has started, it is unknown whether the cluster is mixed. Do not return 404,
    // because etcd would conclude that the lease has expired.
    if local.dialer.status().is_none() {
        return Err(HttpRejection::not_started());
    }
    endpoints.mixed_version(&head.headers)?;
    require_method(&head, &Method::POST)?;
    let body = endpoints.read_body(body, LEASE_REQUEST_BYTES_MAX).await?;
    let rpc = rpc::decode_lease_request(head.uri.path(), body)
        .ok_or_else(|| HttpRejection::bad_request("error unmarshalling request"))?;
    let response = links::serve_rpc(local, ANONYMOUS, rpc.into_wire()).await;
    let response = response.ok().and_then(|response| PeerResponse::from_wire(&response));
    let response = response
        .ok_or_else(|| HttpRejection::new(StatusCode::SERVICE_UNAVAILABLE, "there is no answer"))?;
    let body = rpc::encode_lease_response(rpc, response)
        .map_err(|(status, message)| HttpRejection(status, message))?;
    Ok(([(header::CONTENT_TYPE, PROTOBUF)], body).into_response())
}

/// Serves etcd's peer health check.
async fn handle_probing(
    State(endpoints): State<Arc<EtcdEndpoints>>,
    headers: HeaderMap,
) -> Result<Response, HttpRejection> {
    endpoints.mixed_version(&headers)?;
    let json = format!("{{\"OK\":true,\"Now\":\"{}\"}}\n", Timestamp::now());
    Ok(([(header::CONTENT_TYPE, JSON)], json).into_response())
}

/// Reports this member's mixed-cluster status. Also records the status that an etcdd caller sends,
/// which identifies that caller if this member cannot probe it.
async fn handle_status(
    State(endpoints): State<Arc<EtcdEndpoints>>,
    head: Parts,
) -> Result<Response, HttpRejection> {
    let local = endpoints.peers.local();
    let status = local.dialer.status().ok_or_else(HttpRejection::not_started)?;
    if let Some(reported_status) = head.headers.get(wire::STATUS_HEADER)
        && let Some(caller) = wire::parse_hello(&head.headers, local.options.id)
        && caller.cluster == local.options.cluster
        && let Some(remote) = endpoints.peers.get(caller.from)
    {
        let server = wire::decode_status(reported_status.as_bytes()).map(PeerProgram::Etcdd);
        *remote.link.connection_state().last_inbound.lock() =
            head.extensions.get().copied().zip(server);
    }
    Ok(([(header::CONTENT_TYPE, JSON)], wire::encode_status(status)).into_response())
}
