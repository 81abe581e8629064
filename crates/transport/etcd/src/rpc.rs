//! Translates peer RPCs to and from etcd's HTTP endpoints. Outgoing RPCs become HTTP requests to
//! etcd, and etcd's incoming lease requests become RPCs for this member.

use std::sync::Arc;

use axum::http::request::Builder;
use axum::http::{Request, StatusCode, header};
use bytes::Bytes;
use prost::Message as _;
use proto::Reason;
use proto::etcdserverpb::{
    LeaseKeepAliveRequest, LeaseKeepAliveResponse, LeaseTimeToLiveRequest, LeaseTimeToLiveResponse,
    ResponseHeader,
};
use proto::leasepb::{LeaseInternalRequest, LeaseInternalResponse};
use serde_json::{Value, json};
use state::Refusal;
use tracing::{debug, warn};
use transport::CallError;
use upkeep::peer_rpc::{HashReport, LeaseTtlQuery, LeaseTtlReply, PeerRequest, PeerResponse};
use upkeep::{RequestError, TimeoutCause};

use crate::connection::HttpReply;
use crate::link::{self, EtcdLink, ExchangeError};
use crate::wire::{
    self, HASH_PATH, JSON, KEEP_ALIVE_PATH, PROMOTE_PREFIX, PROTOBUF, TIME_TO_LIVE_PATH,
    VERSION_PATH,
};

/// Error messages that etcd only sends to peers. Clients never see them, so [`Reason`] has no
/// variants for them.
const LEASE_NOT_FOUND: &str = "lease not found";
const MEMBER_NOT_FOUND: &str = "membership: ID not found";
const MEMBER_NOT_LEARNER: &str = "membership: can only promote a learner member";

/// Sends a peer RPC to etcd, and returns the encoded response. `token` is the auth token of the
/// client on whose behalf the request is made.
pub(crate) async fn send_rpc(
    link: Arc<EtcdLink>,
    rpc: Bytes,
    token: Option<String>,
) -> Result<Bytes, CallError> {
    let rpc = PeerRequest::from_wire(&rpc).ok_or(CallError::NoAnswer)?;
    let (request, body) = encode_request(rpc, token.as_deref()).ok_or(CallError::NoAnswer)?;
    let request = link::with_hello_headers(&link, request).map_err(|_| CallError::Unreachable)?;
    let connections = link.connection_state();
    let _permit = connections.rpc_permits.acquire().await.map_err(|_| CallError::Unreachable)?;
    let reply = link::exchange(&link, request, body).await.map_err(|error| {
        debug!("remote-peer-id" = %link.peer.id, "error" = %error, "failed to ask etcd");
        match error {
            ExchangeError::NotSent(_) => CallError::Unreachable,
            ExchangeError::NoResponse(_) => CallError::NoAnswer,
        }
    })?;
    let Some(response) = decode_response(rpc, &reply) else {
        warn!(
            "remote-peer-id" = %link.peer.id,
            "question" = ?rpc,
            "error" = reply.describe_unexpected(),
            "etcd did not answer a question"
        );
        return Err(CallError::NoAnswer);
    };
    Ok(response.into_wire())
}

/// Returns the HTTP request and body for an RPC, or `None` if etcd has no equivalent.
fn encode_request(rpc: PeerRequest, token: Option<&str>) -> Option<(Builder, Bytes)> {
    let protobuf = |path: &str, body: Vec<u8>| {
        (Request::post(path).header(header::CONTENT_TYPE, PROTOBUF), Bytes::from(body))
    };
    Some(match rpc {
        PeerRequest::KeepAlive(id) => {
            protobuf(KEEP_ALIVE_PATH, LeaseKeepAliveRequest { id }.encode_to_vec())
        }
        PeerRequest::TimeToLive(LeaseTtlQuery { id, keys }) => {
            let lease_time_to_live_request = Some(LeaseTimeToLiveRequest { id, keys });
            let request = LeaseInternalRequest { lease_time_to_live_request };
            protobuf(TIME_TO_LIVE_PATH, request.encode_to_vec())
        }
        PeerRequest::Promote(id) => {
            let mut request = Request::post(format!("{PROMOTE_PREFIX}{id}"));
            if let Some(token) = token {
                request = request.header(header::AUTHORIZATION, token);
            }
            (request, Bytes::new())
        }
        PeerRequest::Version(()) => (Request::get(VERSION_PATH), Bytes::new()),
        PeerRequest::Hash(revision) => {
            let body = json!({ "revision": revision }).to_string();
            (Request::get(HASH_PATH).header(header::CONTENT_TYPE, JSON), Bytes::from(body))
        }
        _ => return None,
    })
}

/// Converts etcd's HTTP response to an RPC response. Returns `None` if it is not recognized.
pub(crate) fn decode_response(rpc: PeerRequest, reply: &HttpReply) -> Option<PeerResponse> {
    if reply.status != StatusCode::OK {
        return decode_error(rpc, reply);
    }
    let body = reply.body.clone();
    match rpc {
        PeerRequest::KeepAlive(id) => {
            let response = LeaseKeepAliveResponse::decode(body).ok()?;
            (response.id == id).then_some(PeerResponse::Renewed(response.ttl))
        }
        PeerRequest::TimeToLive(query) => {
            let ttl_reply = LeaseInternalResponse::decode(body).ok()?.lease_time_to_live_response?;
            let LeaseTimeToLiveResponse { id, ttl, granted_ttl, keys, .. } = ttl_reply;
            let ttl_reply =
                LeaseTtlReply { exists: true, remaining_s: ttl, ttl_s: granted_ttl, keys };
            (id == query.id).then_some(PeerResponse::TimeToLive(ttl_reply))
        }
        PeerRequest::Promote(_) => Some(PeerResponse::Done(())),
        PeerRequest::Version(()) => {
            Some(PeerResponse::Version(wire::format_version(wire::parse_versions(&body)?.server)))
        }
        PeerRequest::Hash(revision) => parse_hash(&body, revision).map(PeerResponse::HashReport),
        _ => None,
    }
}

fn decode_error(rpc: PeerRequest, reply: &HttpReply) -> Option<PeerResponse> {
    let text = reply.text();
    let error = match rpc {
        // Match on the text, because a server without this endpoint also returns 404.
        PeerRequest::KeepAlive(_) if text == LEASE_NOT_FOUND => {
            return Some(PeerResponse::Renewed(0));
        }
        PeerRequest::TimeToLive(_) if text == LEASE_NOT_FOUND => {
            return Some(PeerResponse::TimeToLive(LeaseTtlReply::default()));
        }
        PeerRequest::KeepAlive(_) | PeerRequest::TimeToLive(_) => match reply.status {
            StatusCode::REQUEST_TIMEOUT => RequestError::TimedOut(TimeoutCause::Applying),
            StatusCode::BAD_REQUEST | StatusCode::INTERNAL_SERVER_ERROR => RequestError::NotPrimary,
            _ => return None,
        },
        _ => parse_error_text(&text)?,
    };
    Some(PeerResponse::from(error))
}

fn parse_error_text(text: &str) -> Option<RequestError> {
    // etcd adds this prefix to storage errors only when it returns them to a client.
    let client_text = format!("etcdserver: {}", text.trim_start_matches("etcdserver: "));
    Some(match (text, Reason::of(&client_text)) {
        (MEMBER_NOT_FOUND, _) | (_, Reason::MemberNotFound) => Refusal::MemberNotFound.into(),
        (MEMBER_NOT_LEARNER, _) | (_, Reason::MemberNotLearner) => Refusal::MemberNotLearner.into(),
        (_, Reason::Compacted) => Refusal::Compacted.into(),
        (_, Reason::FutureRevision) => Refusal::Future.into(),
        (_, Reason::LeaderChanged) => RequestError::LeaderChanged,
        (_, Reason::LearnerNotReady) => RequestError::LearnerNotReady,
        (_, Reason::NoLeader) => RequestError::NoLeader,
        (_, Reason::NotEnoughStartedMembers) => RequestError::NotEnoughStarted,
        (_, Reason::NotLeader) => RequestError::NotLeader,
        (_, Reason::Unhealthy) => RequestError::Unhealthy,
        _ => return None,
    })
}

fn parse_hash(json: &[u8], requested_revision: i64) -> Option<HashReport> {
    let json: Value = serde_json::from_slice(json).ok()?;
    // Go's JSON encoder omits fields that are 0.
    let field = |name: &str| json.get(name).map_or(Some(0), Value::as_i64);
    let newest = json.get("header")?.get("revision")?.as_i64()?;
    let revision = match field("hash_revision")? {
        // Older etcd versions do not report `hash_revision`.
        0 if requested_revision > 0 => requested_revision,
        0 => newest,
        reported => reported,
    };
    let hash = u32::try_from(field("hash")?).ok()?;
    Some(HashReport { hash, revision, compacted: field("compact_revision")?, newest })
}

/// Decodes an incoming request to one of the two lease endpoints.
pub(crate) fn decode_lease_request(path: &str, body: Bytes) -> Option<PeerRequest> {
    if path == KEEP_ALIVE_PATH {
        return Some(PeerRequest::KeepAlive(LeaseKeepAliveRequest::decode(body).ok()?.id));
    }
    let query = LeaseInternalRequest::decode(body).ok()?.lease_time_to_live_request?;
    Some(PeerRequest::TimeToLive(LeaseTtlQuery { id: query.id, keys: query.keys }))
}

/// Returns the HTTP response body for a lease request, or the status and text of the error. On
/// status 404, etcd tells its client that the lease has expired. On any other error, it retries.
pub(crate) fn encode_lease_response(
    rpc: PeerRequest,
    response: PeerResponse,
) -> Result<Vec<u8>, (StatusCode, String)> {
    match (rpc, response.into_result()) {
        (
            _,
            Ok(
                PeerResponse::Renewed(0)
                | PeerResponse::TimeToLive(LeaseTtlReply { exists: false, .. }),
            ),
        ) => Err((StatusCode::NOT_FOUND, LEASE_NOT_FOUND.to_owned())),
        (PeerRequest::KeepAlive(id), Ok(PeerResponse::Renewed(ttl))) => {
            Ok(LeaseKeepAliveResponse { header: None, id, ttl }.encode_to_vec())
        }
        (PeerRequest::TimeToLive(query), Ok(PeerResponse::TimeToLive(ttl_reply))) => {
            let lease_time_to_live_response = Some(LeaseTimeToLiveResponse {
                // The requesting member fills in the header.
                header: Some(ResponseHeader::default()),
                id: query.id,
                ttl: ttl_reply.remaining_s,
                granted_ttl: ttl_reply.ttl_s,
                keys: ttl_reply.keys,
            });
            Ok(LeaseInternalResponse { lease_time_to_live_response }.encode_to_vec())
        }
        (_, Err(error @ RequestError::TimedOut(_))) => {
            Err((StatusCode::REQUEST_TIMEOUT, error.to_string()))
        }
        (PeerRequest::KeepAlive(_), Err(error)) => {
            Err((StatusCode::BAD_REQUEST, error.to_string()))
        }
        (_, Err(error)) => Err((StatusCode::INTERNAL_SERVER_ERROR, error.to_string())),
        (_, Ok(_)) => {
            let message = "the answer does not fit the question";
            Err((StatusCode::INTERNAL_SERVER_ERROR, message.to_owned()))
        }
    }
}

#[cfg(test)]
mod tests;
