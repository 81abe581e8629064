//! The HTTP endpoints that are served only on the peer port.

use std::sync::Arc;

use axum::body::to_bytes;
use axum::extract::{Request, State};
use axum::http::{HeaderValue, Method, StatusCode, header};
use axum::response::{IntoResponse, Response};
use port::{JSON, drain_body, not_found, text_response};
use serde_json::Value;
use services::Caller;
use state::{Members, Refusal};
use units::{NodeId, Revision};

use crate::error;
use crate::shared::ApiContext;

const CLUSTER_ID_HEADER: &str = "x-etcd-cluster-id";

/// The size limit of a `/members/hashkv` request, which contains a single number.
const HASH_REQUEST_BYTES_MAX: usize = 4 << 10;

/// Serves `/members`: the member list as JSON.
pub(crate) async fn members(State(shared): State<ApiContext>) -> Response {
    members_response(&shared, &shared.handle.cluster().published().members)
}

/// Serves `/members/promote/ID`, which an etcd follower uses to forward a learner promotion to its
/// leader.
pub(crate) async fn promote(State(shared): State<ApiContext>, request: Request) -> Response {
    if !shared.policy().promotes_over_http {
        return not_found(request).await;
    }
    // The connection's certificate belongs to a member, so only a token can identify the user.
    let caller = Caller::new(&Arc::default(), request.headers());
    let id = request.uri().path().rsplit('/').next().unwrap_or_default().to_owned();
    let is_post = request.method() == Method::POST;
    drain_body(request).await;
    if !is_post {
        let response =
            text_response(StatusCode::METHOD_NOT_ALLOWED, "Method Not Allowed\n".to_owned());
        return ([(header::ALLOW, "POST")], response).into_response();
    }
    let (code, reason) = match (id.parse::<u64>(), shared.require_root(&caller).await) {
        (Err(_), _) => (StatusCode::NOT_FOUND, format!("member {id} not found in cluster")),
        (Ok(_), Err(status)) => (StatusCode::UNAUTHORIZED, error::http_body(&status)),
        (Ok(id), Ok(())) => match shared.handle.cluster().promote_as_leader(NodeId(id)).await {
            Ok(members) => return members_response(&shared, &members),
            Err(reason) => promotion_error(reason),
        },
    };
    (
        [(CLUSTER_ID_HEADER, shared.handle.identity().cluster.to_string())],
        text_response(code, reason + "\n"),
    )
        .into_response()
}

/// Serves `/downgrade/enabled`: whether a downgrade is in progress.
pub(crate) async fn downgrade_enabled(State(shared): State<ApiContext>) -> Response {
    if let Err(status) = shared.linearize().await {
        let text = format!("failed linearized read: {}\n", error::http_body(&status));
        return text_response(StatusCode::INTERNAL_SERVER_ERROR, text);
    }
    let is_enabled = shared.handle.cluster().published().downgrade.is_some();
    response_with_cluster_id(
        &shared,
        HeaderValue::from_static("text/plain"),
        is_enabled.to_string(),
    )
}

/// Serves `/members/hashkv`: the hash of this member's keyspace at a revision.
pub(crate) async fn hash_kv(State(shared): State<ApiContext>, request: Request) -> Response {
    let identity = shared.handle.identity();
    let cluster = request.headers().get(CLUSTER_ID_HEADER).filter(|id| !id.is_empty());
    if cluster.is_some_and(|id| id.as_bytes() != identity.cluster.to_string().as_bytes()) {
        return text_response(StatusCode::PRECONDITION_FAILED, "cluster ID mismatch\n".to_owned());
    }
    let bad_request = |reason: &str| text_response(StatusCode::BAD_REQUEST, format!("{reason}\n"));
    let Ok(body) = to_bytes(request.into_body(), HASH_REQUEST_BYTES_MAX).await else {
        return bad_request("error reading body");
    };
    let Some(revision) = parse_revision(&body) else {
        return bad_request("error unmarshalling request");
    };
    let hashed = match shared.keyspace.hash(identity.node, Revision(revision)).await {
        Ok(hashed) => hashed,
        Err(reason) => {
            return bad_request(
                error::from_read_error(reason).message().trim_start_matches("etcdserver: "),
            );
        }
    };
    let mut text = format!("{{\"header\":{{\"revision\":{}}}", hashed.newest.0);
    let fields = [
        ("hash", i64::from(hashed.hash)),
        ("compact_revision", hashed.compacted.0),
        ("hash_revision", hashed.revision.0),
    ];
    // Go's JSON encoder omits these fields when they are 0.
    for (name, number) in fields.into_iter().filter(|(_, number)| *number != 0) {
        text.push_str(&format!(",\"{name}\":{number}"));
    }
    response_with_cluster_id(&shared, JSON, text + "}")
}

/// Returns the HTTP status and the message by which etcd recognizes why a promotion failed.
fn promotion_error(reason: host::Error) -> (StatusCode, String) {
    let message = error::http_body(&error::from_host_error(reason));
    match reason {
        host::Error::Refused(Refusal::MemberNotFound) => {
            (StatusCode::NOT_FOUND, "membership: ID not found".to_owned())
        }
        host::Error::Refused(Refusal::MemberNotLearner) => {
            (StatusCode::PRECONDITION_FAILED, message.replace("etcdserver: ", "membership: "))
        }
        host::Error::LearnerNotReady => (StatusCode::PRECONDITION_FAILED, message),
        host::Error::TimedOut(_) => (StatusCode::REQUEST_TIMEOUT, message),
        _ => (StatusCode::INTERNAL_SERVER_ERROR, message),
    }
}

fn members_response(shared: &ApiContext, members: &Members) -> Response {
    let members: Vec<_> = members.current.values().collect();
    match serde_json::to_string(&members) {
        Ok(text) => response_with_cluster_id(shared, JSON, text + "\n"),
        Err(error) => text_response(StatusCode::INTERNAL_SERVER_ERROR, format!("{error}\n")),
    }
}

fn parse_revision(body: &[u8]) -> Option<i64> {
    let request: Value = serde_json::from_slice(body).ok()?;
    request.as_object()?.get("revision").map_or(Some(0), Value::as_i64)
}

/// Builds a response with the cluster ID in a header.
fn response_with_cluster_id(
    shared: &ApiContext,
    content_type: HeaderValue,
    text: String,
) -> Response {
    let cluster = shared.handle.identity().cluster.to_string();
    ([(header::CONTENT_TYPE, content_type)], [(CLUSTER_ID_HEADER, cluster)], text).into_response()
}
