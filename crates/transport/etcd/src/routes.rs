//! Serves etcd's paths on the peer port.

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
use links::{IncomingSnapshots, Refusal};
use parking_lot::Mutex;
use tls::innermost;
use tokio::time;
use tracing::warn;
use transport::PeerProgram;
use units::NodeId;
use upkeep::peer_rpc::PeerResponse;

use crate::link::{Dialer, Peers};
use crate::receiving::{self, TO_MISMATCH};
use crate::stream::StreamKind;
use crate::wire::{
    self, CLUSTER_ID, JSON, KEEP_ALIVE_PATH, PIPELINE_PATH, PROBING_PATH, PROTOBUF, SERVER_VERSION,
    SNAPSHOT_PATH, STANDING_PATH, STREAM_PREFIX, TIME_TO_LIVE_PATH,
};
use crate::{message, questions, sending, snapshot};

/// The longest request about a lease. It has an id and a flag, which take 15 bytes.
const LEASE_REQUEST_BYTES_MAX: usize = 1 << 10;

/// The most callers that are logged because the cluster is closed: more than a cluster has members.
const TURNED_AWAY_MAX: usize = 64;

/// The sender of requests about leases, because etcd does not introduce itself in them.
const ANONYMOUS: NodeId = NodeId(0);

/// The state of the routes.
pub(crate) struct PeerRoutes {
    peers: Arc<Peers>,
    arrivals: IncomingSnapshots<Dialer>,
    /// The members that have called while the cluster was closed.
    turned_away: Mutex<BTreeSet<NodeId>>,
}

/// The status and the text of a request that fails.
struct Rejection(StatusCode, String);

impl Rejection {
    fn new(status: StatusCode, why: impl ToString) -> Self {
        Self(status, why.to_string())
    }

    fn bad_request(why: impl ToString) -> Self {
        Self::new(StatusCode::BAD_REQUEST, why)
    }

    fn not_found() -> Self {
        Self::new(StatusCode::NOT_FOUND, "404 page not found")
    }

    fn not_started() -> Self {
        Self::new(StatusCode::SERVICE_UNAVAILABLE, "the member has not started yet")
    }
}

impl IntoResponse for Rejection {
    fn into_response(self) -> Response {
        let Self(status, why) = self;
        (status, [(header::X_CONTENT_TYPE_OPTIONS, "nosniff")], why + "\n").into_response()
    }
}

impl PeerRoutes {
    pub(crate) fn new(peers: Arc<Peers>) -> Self {
        let arrivals = IncomingSnapshots::new(Arc::clone(peers.local()));
        Self { peers, arrivals, turned_away: Mutex::default() }
    }

    pub(crate) fn router(self: Arc<Self>) -> Router {
        Router::new()
            .route(KEEP_ALIVE_PATH, any(lease))
            .route(TIME_TO_LIVE_PATH, any(lease))
            .route(PIPELINE_PATH, any(raft))
            .route(SNAPSHOT_PATH, any(raft))
            .route(&format!("{STREAM_PREFIX}{{*stream}}"), any(raft))
            .route(PROBING_PATH, any(probing))
            .route(STANDING_PATH, any(standing))
            .with_state(self)
    }

    /// The version that this member reports. Fails in a closed cluster.
    fn open_at(&self, headers: &HeaderMap) -> Result<[u16; 3], Rejection> {
        let Some(standing) = self.peers.local().dialer.standing() else {
            return Err(Rejection::not_found());
        };
        standing.open_at.ok_or_else(|| {
            self.log_turned_away(headers);
            Rejection::not_found()
        })
    }

    fn log_turned_away(&self, headers: &HeaderMap) {
        let options = &self.peers.local().options;
        let caller = wire::introduction(headers, options.id);
        let Some(caller) = caller.filter(|caller| caller.cluster == options.cluster) else {
            return;
        };
        let mut turned_away = self.turned_away.lock();
        if turned_away.len() < TURNED_AWAY_MAX && turned_away.insert(caller.from) {
            warn!(
                "local-member-id" = %options.id,
                "remote-peer-id" = %caller.from,
                "remote-peer-server-version" = wire::header(headers, SERVER_VERSION),
                "rejected a peer that runs etcd; it can take part only after \
                 `etcdctl migrate reopen`"
            );
        }
    }

    /// Admits a caller and returns its id. A removed member gets the status `if_removed`.
    fn admit(
        &self,
        headers: &HeaderMap,
        version: [u16; 3],
        if_removed: StatusCode,
    ) -> Result<NodeId, Rejection> {
        const MISMATCH: StatusCode = StatusCode::PRECONDITION_FAILED;
        if !wire::is_compatible(headers, version) {
            return Err(Rejection::new(MISMATCH, "incompatible version"));
        }
        let local = self.peers.local();
        let caller = wire::introduction(headers, local.options.id)
            .ok_or_else(|| Rejection::bad_request("the id of a member or cluster is invalid"))?;
        self.peers.admit(&caller).map_err(|refusal| match refusal {
            Refusal::AnotherCluster => Rejection::new(MISMATCH, refusal),
            Refusal::AnotherMember => Rejection::new(MISMATCH, TO_MISMATCH),
            Refusal::Removed => Rejection::new(if_removed, refusal),
            Refusal::Unknown => Rejection::new(StatusCode::NOT_FOUND, refusal),
        })?;
        local.dialer.routing.send_if_modified(|routing| {
            !routing.peers.contains(&caller.from) && routing.strangers.insert(caller.from)
        });
        Ok(caller.from)
    }

    fn stream(&self, head: &Parts, version: [u16; 3]) -> Result<Response, Rejection> {
        require(head, &Method::GET)?;
        let from = self.admit(&head.headers, version, StatusCode::GONE)?;
        let path = head.uri.path();
        let kind = StreamKind::ALL
            .into_iter()
            .find(|kind| path == format!("{STREAM_PREFIX}{}/{from}", kind.name()))
            .ok_or_else(|| Rejection::new(StatusCode::NOT_FOUND, "invalid path"))?;
        let remote = self.peers.get(from);
        let remote =
            remote.ok_or_else(|| Rejection::new(StatusCode::NOT_FOUND, Refusal::Unknown))?;
        let named = wire::header(&head.headers, SERVER_VERSION).and_then(wire::parse_version);
        *remote.line.kept().caller.lock() =
            head.extensions.get().copied().zip(named.map(PeerProgram::Etcd));
        Ok(Response::new(sending::open_stream(&remote.line, kind)))
    }

    async fn pipeline(&self, from: NodeId, body: Body) -> Result<(), Rejection> {
        let local = self.peers.local();
        let bytes = self.read(body, local.options.frame_bytes_max).await?;
        // The member may have been removed while its request arrived.
        if self.peers.is_removed(from) {
            return Err(Rejection::new(StatusCode::FORBIDDEN, Refusal::Removed));
        }
        local.meters.of(from).received(bytes.len());
        let message = message::decode(bytes).map_err(Rejection::bad_request)?;
        receiving::deliver(local, from, message).map_err(Rejection::bad_request)
    }

    /// Returns when the sink has taken the snapshot, however long that takes.
    async fn snapshot(&self, from: NodeId, body: Body) -> Result<(), Rejection> {
        let announced = snapshot::read_announcement(body, from, self.peers.local().options.id);
        let announced = announced.await.map_err(Rejection::bad_request)?;
        let taken =
            self.arrivals.receive_without_checksum(from, announced.header, announced.content);
        taken.await.map_err(|error| Rejection::new(StatusCode::INTERNAL_SERVER_ERROR, error))
    }

    async fn post(
        &self,
        head: &Parts,
        body: Body,
        version: [u16; 3],
    ) -> Result<Response, Rejection> {
        require(head, &Method::POST)?;
        let from = self.admit(&head.headers, version, StatusCode::FORBIDDEN)?;
        let taken = if head.uri.path() == SNAPSHOT_PATH {
            self.snapshot(from, body).await
        } else {
            self.pipeline(from, body).await
        };
        taken.map(|()| StatusCode::NO_CONTENT.into_response())
    }

    async fn read(&self, body: Body, bytes_max: usize) -> Result<Bytes, Rejection> {
        let timeout = self.peers.local().options.call_timeout;
        match time::timeout(timeout, to_bytes(body, bytes_max)).await {
            Ok(read) => read.map_err(|error| Rejection::bad_request(innermost(&error))),
            Err(_) => Err(Rejection::new(StatusCode::REQUEST_TIMEOUT, "the body is incomplete")),
        }
    }
}

fn require(head: &Parts, method: &Method) -> Result<(), Rejection> {
    if head.method == *method {
        return Ok(());
    }
    Err(Rejection::new(StatusCode::METHOD_NOT_ALLOWED, "Method Not Allowed"))
}

/// Serves the streams, the pipeline and snapshots.
async fn raft(
    State(routes): State<Arc<PeerRoutes>>,
    request: Request,
) -> Result<Response, Rejection> {
    let (head, body) = request.into_parts();
    let version = routes.open_at(&head.headers)?;
    let outcome = if head.uri.path().starts_with(STREAM_PREFIX) {
        routes.stream(&head, version)
    } else {
        routes.post(&head, body, version).await
    };
    let cluster = routes.peers.local().options.cluster.to_string();
    let headers = [(CLUSTER_ID, cluster), (SERVER_VERSION, wire::version_text(version))];
    Ok((headers, outcome).into_response())
}

async fn lease(
    State(routes): State<Arc<PeerRoutes>>,
    request: Request,
) -> Result<Response, Rejection> {
    let (head, body) = request.into_parts();
    let local = routes.peers.local();
    // etcd would take 404 for the end of the lease, and the cluster may turn out to be open.
    if local.dialer.standing().is_none() {
        return Err(Rejection::not_started());
    }
    routes.open_at(&head.headers)?;
    require(&head, &Method::POST)?;
    let body = routes.read(body, LEASE_REQUEST_BYTES_MAX).await?;
    let question = questions::lease_question(head.uri.path(), body)
        .ok_or_else(|| Rejection::bad_request("error unmarshalling request"))?;
    let answer = links::answer(local, ANONYMOUS, question.into_wire()).await;
    let answer = answer.ok().and_then(|answer| PeerResponse::from_wire(&answer));
    let answer = answer
        .ok_or_else(|| Rejection::new(StatusCode::SERVICE_UNAVAILABLE, "there is no answer"))?;
    let body = questions::lease_response(question, answer)
        .map_err(|(status, why)| Rejection(status, why))?;
    Ok(([(header::CONTENT_TYPE, PROTOBUF)], body).into_response())
}

async fn probing(
    State(routes): State<Arc<PeerRoutes>>,
    headers: HeaderMap,
) -> Result<Response, Rejection> {
    routes.open_at(&headers)?;
    let page = format!("{{\"OK\":true,\"Now\":\"{}\"}}\n", Timestamp::now());
    Ok(([(header::CONTENT_TYPE, JSON)], page).into_response())
}

async fn standing(
    State(routes): State<Arc<PeerRoutes>>,
    head: Parts,
) -> Result<Response, Rejection> {
    let local = routes.peers.local();
    let standing = local.dialer.standing().ok_or_else(Rejection::not_started)?;
    if let Some(named) = head.headers.get(wire::STANDING)
        && let Some(caller) = wire::introduction(&head.headers, local.options.id)
        && caller.cluster == local.options.cluster
        && let Some(remote) = routes.peers.get(caller.from)
    {
        let program = wire::read_standing(named.as_bytes()).map(PeerProgram::Etcdd);
        *remote.line.kept().caller.lock() = head.extensions.get().copied().zip(program);
    }
    Ok(([(header::CONTENT_TYPE, JSON)], wire::write_standing(standing)).into_response())
}
