//! The console API calls that operate on a running cluster: `top`, `quotas`, `events`,
//! `move-leader` and `snapshot`.

use std::time::Duration;

use axum::body::Body;
use axum::http::header;
use axum::response::{IntoResponse, Response};
use bytes::Bytes;
use client::{Client, Code, Consistency, Error, Snapshot};
use futures_util::future::join_all;
use futures_util::{StreamExt, stream};
use proto::etcdserverpb::{Member, MemberListResponse};
use proto::inspectpb::{TopRequest, Traffic};
use serde::Deserialize;
use serde_json::{Value, json};
use services::Status;
use tools::inspect::{RankBy, TopError, TopOptions, TrafficMonitor};

use crate::json::{ConsoleError, encode};
use crate::source::UnreachableMember;
use crate::source::{RequestLogin, SourceKind};

/// The longest sampling interval for `top`. The browser's request stays open for the whole
/// interval.
const INTERVAL_MAX_MS: u64 = 10_000;

/// How long `top` waits for a member before it reports without that member.
const MEMBER_TIMEOUT: Duration = Duration::from_secs(2);

#[derive(Deserialize)]
#[serde(default)]
pub(crate) struct TrafficRequest {
    interval_ms: u64,
    depth: u32,
    by_host: bool,
    sort_by: SortBy,
    limit: usize,
}

impl Default for TrafficRequest {
    fn default() -> Self {
        Self { interval_ms: 2_000, depth: 2, by_host: false, sort_by: SortBy::Requests, limit: 20 }
    }
}

#[derive(Clone, Copy, Deserialize)]
#[serde(rename_all = "lowercase")]
enum SortBy {
    Bytes,
    Requests,
    Watchers,
}

#[derive(Deserialize)]
pub(crate) struct TransferRequest {
    target: String,
}

/// Samples the traffic of all members for one interval, and returns the busiest key prefixes and
/// clients.
pub(crate) async fn top(
    login: &RequestLogin,
    request: TrafficRequest,
) -> Result<Value, ConsoleError> {
    let mut options = TopOptions::new(TopRequest {
        interval_ms: request.interval_ms.min(INTERVAL_MAX_MS),
        separator: Bytes::from_static(b"/"),
        depth: request.depth,
        by_host: request.by_host,
    });
    options.limit = request.limit;
    options.rank_by = match request.sort_by {
        SortBy::Bytes => RankBy::Bytes,
        SortBy::Requests => RankBy::Requests,
        SortBy::Watchers => RankBy::Watchers,
    };
    let member_list = members(login).await?;
    // Connect to all members first, so that their sampling intervals start together.
    let clients: Vec<_> = member_list
        .members
        .iter()
        .map(|member| connect_to_member(login, &member_list, member))
        .collect();
    let clients = join_all(clients).await;
    let mut monitor = TrafficMonitor::new(options);
    let mut unavailable_members = Vec::new();
    let mut last_error = None;
    for (member, client) in member_list.members.iter().zip(clients) {
        let name = display_name(member);
        match client {
            Err(reason) => unavailable_members.push(format!("{name}: {reason}")),
            Ok(client) => {
                if let Err(error) = monitor.add(&name, client).await {
                    unavailable_members.push(error.to_string());
                    last_error = Some(top_error(error));
                }
            }
        }
    }
    if unavailable_members.len() == member_list.members.len() {
        return Err(last_error
            .unwrap_or_else(|| Status::unavailable(unavailable_members.join("; ")).into()));
    }
    let period = monitor.next().await.map_err(top_error)?;
    Ok(json!({
        "members": period.members,
        "missing": unavailable_members,
        "elapsed_ms": period.elapsed_ms,
        "prefixes": traffic_rows(&period.prefixes),
        "clients": traffic_rows(&period.clients),
    }))
}

/// Returns the prefix quotas and the per-user limits.
pub(crate) async fn quotas(login: &RequestLogin) -> Result<Value, ConsoleError> {
    require_cluster(login)?;
    let list = login.client.limits().await?;
    let quotas = list.quotas.iter().map(|quota| {
        json!({
            "prefix": encode(&quota.prefix),
            "bytes": quota.bytes,
            "keys": quota.keys,
            "bytes_max": quota.bytes_max,
            "keys_max": quota.keys_max,
        })
    });
    let users = list.users.iter().map(|limit| {
        json!({
            "user": limit.user,
            "requests_per_second": limit.requests_per_second,
            "watchers_max": limit.watchers_max,
        })
    });
    Ok(json!({"quotas": quotas.collect::<Value>(), "users": users.collect::<Value>()}))
}

/// Returns the cluster's event log.
pub(crate) async fn events(login: &RequestLogin) -> Result<Value, ConsoleError> {
    require_cluster(login)?;
    let list = login.client.events(Default::default()).await.map_err(|error| match error {
        Error::Refused { code: Code::Unimplemented, .. } => {
            Status::unimplemented("events need a member that runs etcdd").into()
        }
        error => ConsoleError::from(error),
    })?;
    let events = list.events.iter().map(
        |it| json!({"time_ms": it.time_ms, "kind": it.kind, "text": it.text, "reason": it.reason}),
    );
    Ok(json!({"events": events.collect::<Value>()}))
}

pub(crate) async fn move_leader(
    login: &RequestLogin,
    request: TransferRequest,
) -> Result<Value, ConsoleError> {
    let target = u64::from_str_radix(&request.target, 16)
        .map_err(|_| Status::invalid_argument("console: the target is not a hexadecimal ID"))?;
    let member_list = members(login).await?;
    let leader_id = login.client.status().await?.leader;
    let leader = member_list.members.iter().find(|member| member.id == leader_id);
    let leader = leader.ok_or_else(|| Status::unavailable("console: there is no leader"))?;
    let client = connect_to_member(login, &member_list, leader).await.map_err(|reason| {
        Status::unavailable(format!(
            "console: cannot reach the leader {}: {reason}",
            display_name(leader)
        ))
    })?;
    client.move_leader(target).await?;
    Ok(json!({}))
}

pub(crate) async fn snapshot(login: &RequestLogin) -> Result<Response, ConsoleError> {
    require_cluster(login)?;
    let mut snapshot = login.client.snapshot().await?;
    // Read the first chunk before sending the headers, because etcd reports a rejected request only
    // when the stream is first read.
    let first = snapshot.next().await?.map(|chunk| Ok(chunk.blob));
    let chunks = stream::iter(first).chain(stream::try_unfold(snapshot, next_chunk));
    let headers = [(header::CONTENT_TYPE, "application/octet-stream")];
    Ok((headers, Body::from_stream(chunks)).into_response())
}

/// Fails if the console is showing a file rather than a running cluster.
pub(crate) fn require_cluster(login: &RequestLogin) -> Result<(), Status> {
    match login.source.kind {
        SourceKind::File => Err(Status::unimplemented("console: this call needs a cluster")),
        SourceKind::Cluster(_) | SourceKind::Member(..) => Ok(()),
    }
}

async fn next_chunk(mut snapshot: Snapshot) -> Result<Option<(Bytes, Snapshot)>, Error> {
    let chunk = snapshot.next().await?;
    Ok(chunk.map(|chunk| (chunk.blob, snapshot)))
}

async fn members(login: &RequestLogin) -> Result<MemberListResponse, ConsoleError> {
    require_cluster(login)?;
    Ok(login.client.members(Consistency::Serializable).await?)
}

/// Returns a client for `member` at the first client URL that responds, or the reason why none
/// does.
async fn connect_to_member(
    login: &RequestLogin,
    member_list: &MemberListResponse,
    member: &Member,
) -> Result<Client, UnreachableMember> {
    let is_responder =
        member_list.header.as_ref().is_some_and(|header| header.member_id == member.id);
    if is_responder && matches!(login.source.kind, SourceKind::Member(..)) {
        return Ok(login.client.clone());
    }
    let mut reason = UnreachableMember::NotStarted;
    for url in &member.client_urls {
        let client = match login.client_at(url) {
            Ok(client) => client,
            Err(client_error) => {
                reason = client_error;
                continue;
            }
        };
        let status = client.with_timeout(Some(MEMBER_TIMEOUT)).status().await;
        match status {
            // A URL such as `http://localhost:2379` can lead to another member.
            Ok(status) if status.header.unwrap_or_default().member_id != member.id => {
                reason = UnreachableMember::OtherMember { url: url.clone() };
            }
            // A permission error still shows that the member is reachable. The caller's own request
            // will report that error.
            Ok(_) | Err(Error::Refused { code: Code::PermissionDenied, .. }) => return Ok(client),
            Err(error) => reason = UnreachableMember::Status(ConsoleError::from(error).0),
        }
    }
    Err(reason)
}

fn display_name(member: &Member) -> String {
    if member.name.is_empty() { format!("{:x}", member.id) } else { member.name.clone() }
}

fn top_error(error: TopError) -> ConsoleError {
    match error {
        TopError::Request { source, .. } => source.into(),
        error => Status::unimplemented(error.to_string()).into(),
    }
}

fn traffic_rows(sources: &[(Bytes, Traffic)]) -> Value {
    let row = |(name, traffic): &(Bytes, Traffic)| {
        json!({
            "name": encode(name),
            "requests": traffic.requests,
            "received_bytes": traffic.received_bytes,
            "sent_bytes": traffic.sent_bytes,
            "watchers": traffic.watchers,
        })
    };
    sources.iter().map(row).collect()
}
