//! etcd's v2 store as JSON, which its snapshots and `.snap` files contain. etcd 3.4 and 3.5 take
//! the members and the cluster's version from it.
//!
//! ```text
//!   /0/members/ID/raftAttributes   {"peerURLs": […], "isLearner": true}
//!   /0/members/ID/attributes       {"name": …, "clientURLs": […]}
//!   /0/removed_members/ID          empty
//!   /0/version                     the cluster's version
//!   /1/…                           the keys of the v2 API
//!   /2/…                           its users and roles
//! ```

use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;

use serde_json::{Map, Value, json};
use units::NodeId;

use crate::level::Version;
use crate::members::{Member, Members};

/// What the JSON of a v2 store says about its cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StoreJson {
    /// The members. There may be none, because etcd 3.7 does not need them.
    pub members: Members,
    /// The cluster's version.
    pub version: Option<Version>,
    /// Whether there are keys, directories, users or roles of the v2 API.
    pub has_v2_data: bool,
}

/// Parses the JSON of a v2 store. Returns `None` if it is malformed.
#[must_use]
pub fn read_store(json: &[u8]) -> Option<StoreJson> {
    let store: Value = serde_json::from_slice(json).ok()?;
    let top = &store.get("Root").filter(|root| root.is_object())?["Children"];
    let cluster = &top["0"]["Children"];
    let mut members = Members::default();
    for (name, node) in children(&cluster["members"]) {
        let id = read_id(name)?;
        members.current.insert(id, read_member(id, node)?);
    }
    for (name, _) in children(&cluster["removed_members"]) {
        members.removed.insert(read_id(name)?);
    }
    let version = match cluster.get("version") {
        Some(node) => Some(node["Value"].as_str()?.parse::<Version>().ok()?),
        None => None,
    };
    // The directories of users and roles stay when their last entry is deleted.
    let has_content = |node: &Value| children(node).next().is_some();
    let has_v2_data =
        has_content(&top["1"]) || children(&top["2"]).any(|(_, one)| has_content(one));
    Some(StoreJson { members, version, has_v2_data })
}

/// The JSON of a v2 store that has only these members and this version of the cluster.
#[must_use]
pub fn write_store(members: &Members, version: Option<Version>) -> Vec<u8> {
    let mut tree = json!({"0": {"members": {}, "removed_members": {}}, "1": {}});
    for member in members.current.values() {
        let raft = json!({"peerURLs": member.peer_urls, "isLearner": member.is_learner});
        let others = json!({"name": member.name, "clientURLs": member.client_urls});
        tree["0"]["members"][format!("{:x}", member.id)] =
            json!({"raftAttributes": raft.to_string(), "attributes": others.to_string()});
    }
    for id in &members.removed {
        tree["0"]["removed_members"][format!("{:x}", id.0)] = "".into();
    }
    if let Some(version) = version {
        tree["0"]["version"] = version.to_string().into();
    }
    let store = json!({"Root": node("/", &tree), "CurrentIndex": 0, "CurrentVersion": 2});
    store.to_string().into_bytes()
}

fn children(node: &Value) -> impl Iterator<Item = (&String, &Value)> {
    node["Children"].as_object().into_iter().flatten()
}

fn read_id(name: &str) -> Option<NodeId> {
    u64::from_str_radix(name, 16).ok().map(NodeId)
}

/// Builds a member from its directory. Each key in it is a JSON object with some of its fields.
fn read_member(id: NodeId, directory: &Value) -> Option<Member> {
    let mut fields = Map::new();
    for (_, part) in children(directory) {
        fields.extend(serde_json::from_str::<Map<String, Value>>(part["Value"].as_str()?).ok()?);
    }
    if !fields.contains_key("peerURLs") {
        return None;
    }
    fields.insert("id".into(), id.0.into());
    serde_json::from_value(fields.into()).ok()
}

/// A directory of the store for an object, and a key for a text.
fn node(path: &str, content: &Value) -> Value {
    let Some(directory) = content.as_object() else {
        return json!({"Path": path, "Value": content});
    };
    let child = |(name, content): (&String, &Value)| {
        (name.clone(), node(&format!("{}/{name}", path.trim_end_matches('/')), content))
    };
    json!({"Path": path, "Children": directory.iter().map(child).collect::<Map<_, _>>()})
}
