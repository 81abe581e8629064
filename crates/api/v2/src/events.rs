//! The JSON encoding of v2 nodes and events.

use std::borrow::Cow;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use serde::Serialize;
use services::v2::{Event, Listing, Node};

use crate::response::{format_time, json_line};

/// The approximate length of a node's JSON, excluding its key and value.
const NODE_OVERHEAD_BYTES: usize = 64;

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct EventView<'a> {
    action: &'static str,
    #[serde(skip_serializing_if = "Option::is_none")]
    node: Option<NodeView<'a>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    prev_node: Option<NodeView<'a>>,
}

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct NodeView<'a> {
    #[serde(skip_serializing_if = "is_default")]
    key: Cow<'a, str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    value: Option<Cow<'a, str>>,
    #[serde(skip_serializing_if = "is_default")]
    dir: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    expiration: Option<String>,
    #[serde(skip_serializing_if = "is_default")]
    ttl: i64,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    nodes: Vec<NodeView<'a>>,
    #[serde(skip_serializing_if = "is_default")]
    modified_index: u64,
    #[serde(skip_serializing_if = "is_default")]
    created_index: u64,
}

/// Returns the current Unix time in nanoseconds.
pub(crate) fn now_ns() -> i64 {
    let since_epoch = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    i64::try_from(since_epoch.as_nanos()).unwrap_or(i64::MAX)
}

/// Encodes an event as a line of JSON.
pub(crate) fn event_line(event: &Event) -> String {
    let now_ns = now_ns();
    json_line(&EventView {
        action: event.action().name(),
        node: Some(node_view(&event.node, &[], now_ns)),
        prev_node: event.previous.as_ref().map(|node| node_view(node, &[], now_ns)),
    })
}

/// Encodes only an event's action, for `noValueOnSuccess`.
pub(crate) fn action_line(event: &Event) -> String {
    json_line(&EventView { action: event.action().name(), node: None, prev_node: None })
}

/// Encodes the result of a read as a line of JSON.
pub(crate) fn listing_line(listing: &Listing) -> String {
    let node = Some(node_view(&listing.node, &listing.children, now_ns()));
    json_line(&EventView { action: "get", node, prev_node: None })
}

/// Estimates the length of the output of [`listing_line`].
pub(crate) fn listing_bytes(Listing { node, children, .. }: &Listing) -> usize {
    let node_bytes =
        NODE_OVERHEAD_BYTES + node.key().len() + node.value.as_ref().map_or(0, |value| value.len());
    node_bytes + children.iter().map(listing_bytes).sum::<usize>()
}

fn node_view<'a>(node: &'a Node, children: &'a [Listing], now_ns: i64) -> NodeView<'a> {
    let expiry = || UNIX_EPOCH.checked_add(Duration::from_nanos(node.expiry_ns.unsigned_abs()));
    NodeView {
        key: String::from_utf8_lossy(node.key()),
        value: node.value.as_deref().map(String::from_utf8_lossy),
        dir: node.is_directory,
        expiration: (node.expiry_ns > 0).then(|| format_time(expiry())),
        ttl: node.ttl_s(now_ns).unwrap_or(0).max(0),
        nodes: children
            .iter()
            .map(|child| node_view(&child.node, &child.children, now_ns))
            .collect(),
        modified_index: node.modified,
        created_index: node.created,
    }
}

fn is_default<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}

#[cfg(test)]
mod tests {
    use services::v2::Path;

    use super::*;
    use crate::response::to_json;

    #[test]
    fn node_json_matches_etcd() {
        let mut node = Node::file(&Path::key(b"a"), "".into(), 4);
        node.expiry_ns = 2_500_000_000;
        let expected = concat!(
            r#"{"key":"/a","value":"","expiration":"1970-01-01T00:00:02.5Z","ttl":2,"#,
            r#""modifiedIndex":4,"createdIndex":4}"#
        );
        assert_eq!(to_json(&node_view(&node, &[], 1_000_000_000)), expected);
        let root = Node::directory(&Path::key(b"/"), 0);
        assert_eq!(to_json(&node_view(&root, &[], 0)), r#"{"dir":true}"#);
    }
}
