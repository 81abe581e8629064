//! The `/v2/stats` endpoints: statistics about the member, its followers and its store.

use axum::http::StatusCode;
use axum::response::Response;
use serde_json::{Map, Value, json};
use services::v2::{Action, Probes};

use crate::call::V2Call;
use crate::response::{HttpError, format_time, json_response, to_json};

/// Each kind of write, and the prefix of its counter names.
const WRITE_COUNTERS: [(Action, &str); 6] = [
    (Action::Set, "sets"),
    (Action::Delete, "delete"),
    (Action::Update, "update"),
    (Action::Create, "create"),
    (Action::CompareAndSwap, "compareAndSwap"),
    (Action::CompareAndDelete, "compareAndDelete"),
];

pub(crate) async fn member_stats(call: &V2Call) -> Result<Response, HttpError> {
    let stats = call.log_in().await?.statistics().await?;
    let uptime = stats.elected.and_then(|elected| elected.elapsed().ok()).unwrap_or_default();
    let state = if stats.leader == Some(stats.id) { "StateLeader" } else { "StateFollower" };
    let leader = stats.leader.map(|id| format!("{id:x}")).unwrap_or_default();
    Ok(stats_response(&json!({
        "name": stats.name,
        "id": format!("{:x}", stats.id),
        "state": state,
        "startTime": format_time(stats.started),
        "leaderInfo": {
            "leader": leader,
            "uptime": go::format_duration(uptime),
            "startTime": format_time(stats.elected),
        },
        // These fields count the messages of etcd's transport. They are always zero here, but
        // monitoring tools expect them.
        "recvAppendRequestCnt": 0,
        "sendAppendRequestCnt": 0,
    })))
}

pub(crate) async fn leader_stats(call: &V2Call) -> Result<Response, HttpError> {
    let session = call.log_in().await?;
    let stats = session.statistics().await?;
    if stats.leader != Some(stats.id) {
        return Err(HttpError::new(StatusCode::FORBIDDEN, "not current leader"));
    }
    let followers: Map<String, Value> =
        session.probe_peers().await.iter().map(follower_stats).collect();
    Ok(stats_response(&json!({ "leader": format!("{:x}", stats.id), "followers": followers })))
}

pub(crate) async fn store_stats(call: &V2Call) -> Result<Response, HttpError> {
    let stats = call.log_in().await?.statistics().await?;
    let mut counters = json!({
        "getsSuccess": stats.gets_succeeded,
        "getsFail": stats.gets_failed,
        "expireCount": stats.writes.succeeded(Action::Expire),
        "watchers": stats.watchers,
    });
    for (action, name) in WRITE_COUNTERS {
        counters[format!("{name}Success")] = stats.writes.succeeded(action).into();
        counters[format!("{name}Fail")] = stats.writes.failed(action).into();
    }
    Ok(stats_response(&counters))
}

fn follower_stats(probes: &Probes) -> (String, Value) {
    let stats = json!({
        "latency": {
            "current": probes.current_ms,
            "average": probes.average_ms,
            "standardDeviation": probes.deviation_ms,
            "minimum": probes.minimum_ms,
            "maximum": probes.maximum_ms,
        },
        "counts": { "fail": probes.failures, "success": probes.successes },
    });
    (format!("{:x}", probes.id), stats)
}

fn stats_response(stats: &Value) -> Response {
    json_response(StatusCode::OK, to_json(stats))
}
