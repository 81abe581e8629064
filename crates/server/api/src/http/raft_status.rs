//! Reports the Raft status in the format of etcd's `raft.status` entry in `/debug/vars`.

use serde_json::{Map, Value, json};
use tokio::time::timeout;
use units::NodeId;

use crate::shared::ApiContext;

/// Returns the Raft status as JSON, or `None` if the node has stopped or does not respond within an
/// election timeout.
pub(crate) async fn raft_status(shared: &ApiContext) -> Option<Value> {
    let status = timeout(shared.options.election_timeout, shared.handle.status()).await;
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
        let matched = status.persisted.0;
        let next = status.last.index.0 + 1;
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
