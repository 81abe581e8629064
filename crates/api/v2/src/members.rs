//! `/v2/members` and `/v2/machines`.
//!
//! The v2 session lists the members, because users of the v2 API have no identity in the v3 API,
//! and their clients need the list to find the endpoints. Changes go through the service `Cluster`,
//! which checks them again.

use axum::http::{Method as Verb, StatusCode, header};
use axum::response::{IntoResponse, Response};
use go::Base;
use port::TEXT;
use proto::Reason;
use proto::etcdserverpb::{Member, MemberAddRequest, MemberRemoveRequest, MemberUpdateRequest};
use serde::{Deserialize, Serialize};
use services::v2::{Failure, Names, Session};
use services::{Code, Services, Status};
use urls::Urls;

use crate::answer::{Problem, line, not_allowed, with_json};
use crate::call::Call;

#[derive(Serialize)]
struct ShownMember<'a> {
    id: String,
    name: &'a str,
    #[serde(rename = "peerURLs")]
    peer_urls: &'a [String],
    #[serde(rename = "clientURLs")]
    client_urls: &'a [String],
}

#[derive(Serialize)]
struct ShownMembers<'a> {
    members: Vec<ShownMember<'a>>,
}

/// The body of a request that adds or updates a member. Go ignores the case of names.
#[derive(Deserialize)]
struct Change {
    #[serde(rename = "peerURLs", alias = "peerUrls", alias = "peerurls", alias = "PeerURLs")]
    #[serde(default)]
    peer_urls: Names,
}

/// Answers a request for `/v2/members`. `name` is the rest of its path.
pub(crate) async fn answer(
    call: &Call,
    services: &Services,
    name: &str,
) -> Result<Response, Problem> {
    let session = call.log_in().await?;
    if call.verb == Verb::GET {
        return show(&*session, name).await;
    }
    let (caller, cluster) = (session.administrator().await?, &services.cluster);
    if call.verb == Verb::POST {
        let request = MemberAddRequest { peer_urls: peer_urls(call)?, is_learner: false };
        let added = cluster.member_add(&caller, request).await.map_err(problem)?;
        let member = added.member.unwrap_or_default();
        return Ok(with_json(StatusCode::CREATED, line(&shown(&member))));
    }
    if name.is_empty() {
        return Ok(not_allowed());
    }
    let missing = |id: &str| Problem::new(StatusCode::NOT_FOUND, format!("No such member: {id}"));
    let id = go::parse_uint(name, Base::Sixteen).map_err(|_| missing(name))?;
    let changed = if call.verb == Verb::PUT {
        let request = MemberUpdateRequest { id, peer_urls: peer_urls(call)? };
        cluster.member_update(&caller, request).await.map(drop)
    } else if session.statistics().await?.removed.contains(&id) {
        return Err(Problem::new(StatusCode::GONE, format!("Member permanently removed: {id:x}")));
    } else {
        cluster.member_remove(&caller, MemberRemoveRequest { id }).await.map(drop)
    };
    match changed {
        Ok(()) => Ok(StatusCode::NO_CONTENT.into_response()),
        Err(status) if Reason::of(status.message()) == Reason::MemberNotFound => {
            Err(missing(&format!("{id:x}")))
        }
        Err(status) => Err(problem(status)),
    }
}

/// Lists the client URLs of all members.
pub(crate) async fn machines(call: &Call) -> Result<Response, Problem> {
    let members = call.log_in().await?.statistics().await?.members;
    let mut urls: Vec<String> = members.into_iter().flat_map(|member| member.client_urls).collect();
    urls.sort();
    Ok(([(header::CONTENT_TYPE, TEXT)], urls.join(", ")).into_response())
}

async fn show(session: &dyn Session, name: &str) -> Result<Response, Problem> {
    let all = session.statistics().await?;
    let text = match name {
        "" => line(&ShownMembers { members: all.members.iter().map(shown).collect() }),
        "leader" => {
            let leader = all.members.iter().find(|member| Some(member.id) == all.leader);
            let electing = || Problem::new(StatusCode::SERVICE_UNAVAILABLE, "During election");
            line(&shown(leader.ok_or_else(electing)?))
        }
        _ => return Err(Problem::new(StatusCode::NOT_FOUND, "Not found")),
    };
    Ok(with_json(StatusCode::OK, text))
}

fn shown(member: &Member) -> ShownMember<'_> {
    let Member { id, name, peer_urls, client_urls, .. } = member;
    ShownMember { id: format!("{id:x}"), name, peer_urls, client_urls }
}

/// The checked URLs in the body of a request.
fn peer_urls(call: &Call) -> Result<Vec<String>, Problem> {
    if call.media_type != "application/json" {
        let message = format!("Bad Content-Type {}, accept application/json", call.media_type);
        return Err(Problem::new(StatusCode::UNSUPPORTED_MEDIA_TYPE, message));
    }
    let body = call.body().map_err(|error| Problem::bad_request(error.to_string()))?;
    let change: Change =
        serde_json::from_slice(body).map_err(|error| Problem::bad_request(error.to_string()))?;
    let urls = Urls::parse(&change.peer_urls.unwrap_or_default());
    Ok(urls.map_err(|error| Problem::bad_request(error.to_string()))?.to_strings())
}

/// The error for a change of members that has failed.
fn problem(status: Status) -> Problem {
    match Reason::of(status.message()) {
        Reason::MemberExists => Problem::new(StatusCode::CONFLICT, "membership: ID exists"),
        Reason::PeerUrlExists => Problem::new(StatusCode::CONFLICT, "membership: peerURL exists"),
        Reason::Other if status.code() == Code::InvalidArgument => {
            Problem::bad_request(status.message())
        }
        _ => Failure::from(status).into(),
    }
}
