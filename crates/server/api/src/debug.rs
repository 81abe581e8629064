//! The pages below `/debug`. This file has `/debug/vars`, which is always served.

mod calls;
mod profiles;

use axum::extract::State;
use axum::http::header;
use axum::response::{IntoResponse, Response};
use serde_json::{Map, Value, json};
use tokio::time::timeout;
use units::NodeId;

pub use self::calls::CallLog;
pub use self::profiles::profile_pages;
use crate::secrets::without_secrets;
use crate::service::Service;

/// Answers with the variables that etcd publishes. An unknown value is `null`.
pub(crate) async fn vars(State(service): State<Service>) -> Response {
    let totals = profile::heap_totals();
    let vars = json!({
        "cmdline": command_line(),
        "file_descriptor_limit": metrics::descriptors_max(),
        "memstats": {
            "Alloc": totals.map(|totals| totals.live_bytes),
            "Frees": totals.map(|totals| totals.frees),
            "HeapAlloc": totals.map(|totals| totals.live_bytes),
            "HeapInuse": metrics::heap_bytes(),
            "HeapObjects": totals.map(|totals| totals.live_objects),
            "Mallocs": totals.map(|totals| totals.allocations),
            "TotalAlloc": totals.map(|totals| totals.allocated_bytes),
        },
        "raft.status": raft_status(&service).await,
    });
    let content_type = [(header::CONTENT_TYPE, "application/json; charset=utf-8")];
    (content_type, format!("{vars:#}\n")).into_response()
}

/// `None` if the node has stopped or is stuck. The other variables are still useful then.
async fn raft_status(service: &Service) -> Option<Value> {
    let status = timeout(service.options.election_timeout, service.handle.status()).await;
    let status = status.ok()?.ok()?.consensus;
    let id = |id: Option<NodeId>| id.map_or("0".to_owned(), |id| id.to_string());
    let mut progress = Map::new();
    for peer in &status.peers {
        let state = format!("State{:?}", peer.state);
        let fields = json!({ "match": peer.matched.0, "next": peer.next.0, "state": state });
        progress.insert(peer.id.to_string(), fields);
    }
    // etcd's leader also lists itself.
    if status.leader == Some(status.id) {
        let (matched, next) = (status.persisted.0, status.last.index.0 + 1);
        let fields = json!({ "match": matched, "next": next, "state": "StateReplicate" });
        progress.insert(status.id.to_string(), fields);
    }
    Some(json!({
        "id": status.id.to_string(),
        "term": status.term.0,
        "vote": id(status.vote),
        "commit": status.commit.0,
        "lead": id(status.leader),
        "raftState": format!("State{:?}", status.role),
        "applied": status.applied.0,
        "progress": progress,
        "leadtransferee": id(status.transferee),
    }))
}

fn command_line() -> Vec<String> {
    let words = std::env::args_os().map(|word| word.to_string_lossy().into_owned());
    without_secrets(&words.collect::<Vec<_>>())
}
