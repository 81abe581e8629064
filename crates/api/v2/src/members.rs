//! The `/v2/members` and `/v2/machines` endpoints.
//!
//! Members are listed through the v2 session, because v2 users have no identity in the v3 API, and
//! their clients need the list to discover endpoints. Membership changes go through the v3
//! `Cluster` service, which checks them again.

use axum::http::{Method as Verb, StatusCode, header};
use axum::response::{IntoResponse, Response};
use go::NumberBase;
use port::TEXT;
use proto::Reason;
use proto::etcdserverpb::{Member, MemberAddRequest, MemberRemoveRequest, MemberUpdateRequest};
use serde::{Deserialize, Serialize};
use services::v2::{Failure, Names, Session};
use services::{Code, Services, Status};
use urls::Urls;

use crate::call::V2Call;
use crate::response::{HttpError, json_line, json_response, method_not_allowed};

#[derive(Serialize)]
struct MemberJson<'a> {
    id: String,
    name: &'a str,
    #[serde(rename = "peerURLs")]
    peer_urls: &'a [String],
    #[serde(rename = "clientURLs")]
    client_urls: &'a [String],
}

#[derive(Serialize)]
struct MemberListJson<'a> {
    members: Vec<MemberJson<'a>>,
}

/// The body of a request that adds or updates a member. The aliases exist because Go matches field
/// names case-insensitively.
#[derive(Deserialize)]
struct PeerUrlsBody {
    #[serde(rename = "peerURLs", alias = "peerUrls", alias = "peerurls", alias = "PeerURLs")]
    #[serde(default)]
    peer_urls: Names,
}

/// Serves a request for `/v2/members`. `name` is the rest of the path.
pub(crate) async fn serve(
    call: &V2Call,
    services: &Services,
    name: &str,
) -> Result<Response, HttpError> {
    let session = call.log_in().await?;
    if call.verb == Verb::GET {
        return serve_get(&*session, name).await;
    }
    let caller = session.administrator().await?;
    let cluster = &services.cluster;
    if call.verb == Verb::POST {
        let request = MemberAddRequest { peer_urls: peer_urls(call)?, is_learner: false };
        let added = cluster.member_add(&caller, request).await.map_err(membership_error)?;
        let member = added.member.unwrap_or_default();
        return Ok(json_response(StatusCode::CREATED, json_line(&member_json(&member))));
    }
    if name.is_empty() {
        return Ok(method_not_allowed());
    }
    let not_found =
        |id: &str| HttpError::new(StatusCode::NOT_FOUND, format!("No such member: {id}"));
    let id = go::parse_uint(name, NumberBase::Sixteen).map_err(|_| not_found(name))?;
    let result = if call.verb == Verb::PUT {
        let request = MemberUpdateRequest { id, peer_urls: peer_urls(call)? };
        cluster.member_update(&caller, request).await.map(drop)
    } else if session.statistics().await?.removed.contains(&id) {
        return Err(HttpError::new(
            StatusCode::GONE,
            format!("Member permanently removed: {id:x}"),
        ));
    } else {
        cluster.member_remove(&caller, MemberRemoveRequest { id }).await.map(drop)
    };
    match result {
        Ok(()) => Ok(StatusCode::NO_CONTENT.into_response()),
        Err(status) if Reason::of(status.message()) == Reason::MemberNotFound => {
            Err(not_found(&format!("{id:x}")))
        }
        Err(status) => Err(membership_error(status)),
    }
}

/// Lists the client URLs of all members.
pub(crate) async fn machines(call: &V2Call) -> Result<Response, HttpError> {
    let members = call.log_in().await?.statistics().await?.members;
    let mut urls: Vec<String> = members.into_iter().flat_map(|member| member.client_urls).collect();
    urls.sort();
    Ok(([(header::CONTENT_TYPE, TEXT)], urls.join(", ")).into_response())
}

async fn serve_get(session: &dyn Session, name: &str) -> Result<Response, HttpError> {
    let statistics = session.statistics().await?;
    let text = match name {
        "" => json_line(&MemberListJson {
            members: statistics.members.iter().map(member_json).collect(),
        }),
        "leader" => {
            let leader =
                statistics.members.iter().find(|member| Some(member.id) == statistics.leader);
            let no_leader_error =
                || HttpError::new(StatusCode::SERVICE_UNAVAILABLE, "During election");
            json_line(&member_json(leader.ok_or_else(no_leader_error)?))
        }
        _ => return Err(HttpError::new(StatusCode::NOT_FOUND, "Not found")),
    };
    Ok(json_response(StatusCode::OK, text))
}

fn member_json(member: &Member) -> MemberJson<'_> {
    let Member { id, name, peer_urls, client_urls, .. } = member;
    MemberJson { id: format!("{id:x}"), name, peer_urls, client_urls }
}

/// Parses and validates the peer URLs in the request body.
fn peer_urls(call: &V2Call) -> Result<Vec<String>, HttpError> {
    if call.media_type != "application/json" {
        let message = format!("Bad Content-Type {}, accept application/json", call.media_type);
        return Err(HttpError::new(StatusCode::UNSUPPORTED_MEDIA_TYPE, message));
    }
    let body = call.body().map_err(|error| HttpError::bad_request(error.to_string()))?;
    let change: PeerUrlsBody =
        serde_json::from_slice(body).map_err(|error| HttpError::bad_request(error.to_string()))?;
    let urls = Urls::parse(&change.peer_urls.unwrap_or_default());
    Ok(urls.map_err(|error| HttpError::bad_request(error.to_string()))?.to_strings())
}

/// Converts the status of a failed membership change to a v2 error.
fn membership_error(status: Status) -> HttpError {
    match Reason::of(status.message()) {
        Reason::MemberExists => HttpError::new(StatusCode::CONFLICT, "membership: ID exists"),
        Reason::PeerUrlExists => HttpError::new(StatusCode::CONFLICT, "membership: peerURL exists"),
        Reason::Other if status.code() == Code::InvalidArgument => {
            HttpError::bad_request(status.message())
        }
        _ => Failure::from(status).into(),
    }
}
