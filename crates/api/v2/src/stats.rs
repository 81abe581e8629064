//! `/v2/stats`: figures about the member, its followers and its store.

use axum::http::StatusCode;
use axum::response::Response;
use serde_json::{Map, Value, json};
use services::v2::{Action, Probes};

use crate::answer::{Problem, text, time_text, with_json};
use crate::call::Call;

/// The kinds of writes, and the beginning of the names of their counters.
const WRITES: [(Action, &str); 6] = [
    (Action::Set, "sets"),
    (Action::Delete, "delete"),
    (Action::Update, "update"),
    (Action::Create, "create"),
    (Action::CompareAndSwap, "compareAndSwap"),
    (Action::CompareAndDelete, "compareAndDelete"),
];

pub(crate) async fn of_member(call: &Call) -> Result<Response, Problem> {
    let all = call.log_in().await?.statistics().await?;
    let uptime = all.elected.and_then(|elected| elected.elapsed().ok()).unwrap_or_default();
    let state = if all.leader == Some(all.id) { "StateLeader" } else { "StateFollower" };
    let leader = all.leader.map(|id| format!("{id:x}")).unwrap_or_default();
    Ok(answer(&json!({
        "name": all.name,
        "id": format!("{:x}", all.id),
        "state": state,
        "startTime": time_text(all.started),
        "leaderInfo": {
            "leader": leader,
            "uptime": go::format_duration(uptime),
            "startTime": time_text(all.elected),
        },
        // These count the messages of etcd's transport. Monitors expect the fields.
        "recvAppendRequestCnt": 0,
        "sendAppendRequestCnt": 0,
    })))
}

pub(crate) async fn of_leader(call: &Call) -> Result<Response, Problem> {
    let session = call.log_in().await?;
    let all = session.statistics().await?;
    if all.leader != Some(all.id) {
        return Err(Problem::new(StatusCode::FORBIDDEN, "not current leader"));
    }
    let followers: Map<String, Value> = session.probe_peers().await.iter().map(follower).collect();
    Ok(answer(&json!({ "leader": format!("{:x}", all.id), "followers": followers })))
}

pub(crate) async fn of_store(call: &Call) -> Result<Response, Problem> {
    let all = call.log_in().await?.statistics().await?;
    let mut counters = json!({
        "getsSuccess": all.gets_succeeded,
        "getsFail": all.gets_failed,
        "expireCount": all.writes.succeeded(Action::Expire),
        "watchers": all.watchers,
    });
    for (action, name) in WRITES {
        counters[format!("{name}Success")] = all.writes.succeeded(action).into();
        counters[format!("{name}Fail")] = all.writes.failed(action).into();
    }
    Ok(answer(&counters))
}

fn follower(probes: &Probes) -> (String, Value) {
    let figures = json!({
        "latency": {
            "current": probes.current_ms,
            "average": probes.average_ms,
            "standardDeviation": probes.deviation_ms,
            "minimum": probes.minimum_ms,
            "maximum": probes.maximum_ms,
        },
        "counts": { "fail": probes.failures, "success": probes.successes },
    });
    (format!("{:x}", probes.id), figures)
}

fn answer(figures: &Value) -> Response {
    with_json(StatusCode::OK, text(figures))
}
