//! Reads and writes etcd's v2 store as JSON, the form it has in Raft snapshots and `.snap` files.
//! etcd 3.4 and 3.5 take the members and the cluster version from it.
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

use bytes::Bytes;
use serde::Deserialize;
use serde_json::{Map, Value, json};
use units::NodeId;
use v2store::{EVENTS_MAX, Node, Path};

use super::times::{format_expiry, parse_expiry};
use super::v2::V2Content;
use crate::level::Version;
use crate::records::members::{Member, Members};

/// The contents of a v2 store's JSON.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct V2StoreSnapshot {
    /// The members. There may be none, because etcd 3.7 does not need them.
    pub members: Members,
    /// The cluster version.
    pub version: Option<Version>,
    /// The v2 API's data.
    pub v2: V2Content,
}

/// Parses the JSON of a v2 store. Returns `None` if it is malformed.
#[must_use]
pub fn read_store(json: &[u8]) -> Option<V2StoreSnapshot> {
    let store: Value = serde_json::from_slice(json).ok()?;
    let subtrees = &store.get("Root").filter(|root| root.is_object())?["Children"];
    Some(V2StoreSnapshot { v2: read_v2(&store)?, ..read_cluster(&subtrees["0"]["Children"])? })
}

/// Like [`read_store`], but skips the v2 API's data, however deeply it is nested.
#[must_use]
pub fn read_store_without_data(json: &[u8]) -> Option<V2StoreSnapshot> {
    #[derive(Deserialize)]
    struct JsonStore {
        #[serde(rename = "Root")]
        root: JsonRoot,
    }
    #[derive(Deserialize)]
    struct JsonRoot {
        #[serde(rename = "Children")]
        children: JsonSubtrees,
    }
    #[derive(Deserialize)]
    struct JsonSubtrees {
        #[serde(rename = "0")]
        cluster: Value,
    }
    let store: JsonStore = serde_json::from_slice(json).ok()?;
    read_cluster(&store.root.children.cluster["Children"])
}

/// Parses the members and the cluster version from the children of the `/0` subtree.
fn read_cluster(cluster: &Value) -> Option<V2StoreSnapshot> {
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
    Some(V2StoreSnapshot { members, version, v2: V2Content::default() })
}

/// Extracts the v2 API's data from a parsed store. Returns `None` if it is malformed.
#[must_use]
pub fn read_v2(store: &Value) -> Option<V2Content> {
    let subtrees = &store["Root"]["Children"];
    let mut nodes = Vec::new();
    for (_, node) in children(&subtrees["1"]) {
        collect_nodes(node, &mut nodes)?;
    }
    if !subtrees["2"].is_null() {
        collect_nodes(&subtrees["2"], &mut nodes)?;
    }
    let index = store.get("CurrentIndex").map_or(Some(0), Value::as_u64)?;
    // The store increments the index, so reject one that is large enough to overflow.
    i64::try_from(index).is_ok().then_some(V2Content { nodes, index })
}

/// Serializes the members, the cluster version and the v2 API's data as the JSON of a v2 store.
#[must_use]
pub fn write_store(members: &Members, version: Option<Version>, v2: &V2Content) -> Vec<u8> {
    let mut tree = json!({"0": {"members": {}, "removed_members": {}}, "1": {}});
    for member in members.current.values() {
        let raft_attributes = json!({"peerURLs": member.peer_urls, "isLearner": member.is_learner});
        let attributes = json!({"name": member.name, "clientURLs": member.client_urls});
        tree["0"]["members"][format!("{:x}", member.id)] = json!({
            "raftAttributes": raft_attributes.to_string(),
            "attributes": attributes.to_string(),
        });
    }
    for id in &members.removed {
        tree["0"]["removed_members"][format!("{:x}", id.0)] = "".into();
    }
    if let Some(version) = version {
        tree["0"]["version"] = version.to_string().into();
    }
    let mut store =
        json!({"Root": node("/", &tree), "CurrentIndex": v2.index, "CurrentVersion": 2});
    for node in &v2.nodes {
        insert_node(&mut store["Root"], node);
    }
    // Write an empty event history. Otherwise a running etcd would keep its own, and its watchers
    // would miss the events up to this index without getting an error.
    if v2.index > 0 {
        let events: Vec<Value> = (0..EVENTS_MAX).map(|_| Value::Null).collect();
        let queue =
            json!({"Events": events, "Size": 0, "Front": 0, "Back": 0, "Capacity": EVENTS_MAX});
        let history = json!({"Queue": queue, "StartIndex": v2.index + 1, "LastIndex": v2.index});
        store["WatcherHub"] = json!({"EventHistory": history});
    }
    store.to_string().into_bytes()
}

/// Appends a node and its descendants to `nodes`. The JSON parser limits the recursion depth.
fn collect_nodes(json: &Value, nodes: &mut Vec<Node>) -> Option<()> {
    let path = Path::stored(json["Path"].as_str()?.as_bytes())?;
    let created = json["CreatedIndex"].as_u64()?;
    let mut node = if json["Children"].is_null() {
        Node::file(&path, Bytes::copy_from_slice(json["Value"].as_str()?.as_bytes()), created)
    } else {
        Node::directory(&path, created)
    };
    node.modified = json["ModifiedIndex"].as_u64()?;
    node.expiry_ns = parse_expiry(json["ExpireTime"].as_str()?)?;
    nodes.push(node);
    children(json).try_for_each(|(_, child)| collect_nodes(child, nodes))
}

/// Inserts a v2 API node into the JSON tree. The lossy conversions lose nothing, because all nodes
/// in a mixed cluster are valid UTF-8.
fn insert_node(root: &mut Value, node: &Node) {
    let path = String::from_utf8_lossy(node.stored_path());
    let mut json = root;
    for name in path.split('/').skip(1) {
        json = &mut json["Children"][name];
    }
    json["Path"] = path.into_owned().into();
    json["CreatedIndex"] = node.created.into();
    json["ModifiedIndex"] = node.modified.into();
    json["ExpireTime"] = format_expiry(node.expiry_ns).into();
    json["Value"] = String::from_utf8_lossy(node.value()).into_owned().into();
    if node.is_directory && json["Children"].is_null() {
        json["Children"] = Value::Object(Map::new());
    }
}

fn children(node: &Value) -> impl Iterator<Item = (&String, &Value)> {
    node["Children"].as_object().into_iter().flatten()
}

fn read_id(name: &str) -> Option<NodeId> {
    u64::from_str_radix(name, 16).ok().map(NodeId)
}

/// Builds a member from its directory. Each key in the directory holds a JSON object with some of
/// the member's fields.
fn read_member(id: NodeId, directory: &Value) -> Option<Member> {
    let mut fields = Map::new();
    for (_, child) in children(directory) {
        fields.extend(serde_json::from_str::<Map<String, Value>>(child["Value"].as_str()?).ok()?);
    }
    if !fields.contains_key("peerURLs") {
        return None;
    }
    fields.insert("id".into(), id.0.into());
    serde_json::from_value(fields.into()).ok()
}

/// Converts `content` into a store node: an object becomes a directory, and a string becomes a key.
fn node(path: &str, content: &Value) -> Value {
    let Some(directory) = content.as_object() else {
        return json!({"Path": path, "Value": content});
    };
    let child = |(name, content): (&String, &Value)| {
        (name.clone(), node(&format!("{}/{name}", path.trim_end_matches('/')), content))
    };
    json!({"Path": path, "Children": directory.iter().map(child).collect::<Map<_, _>>()})
}
