//! Reads and writes etcd's `.snap` files. Each contains the v2 store as JSON, which is where etcd
//! 3.4 and 3.5 keep the cluster membership. [`state::mixed`] encodes and decodes that JSON.

use std::fs;
use std::io::Write;
use std::path::{Path, PathBuf};

use bytes::Bytes;
use prost::Message;
use proto::{raftpb, snappb};
use serde_json::{Map, Value};
use state::mixed::{read_store, read_v2, write_store};
use state::{Member, Members, Published};
use units::{NodeId, Position};

use super::v2::SnapV2Store;
use crate::Error;
use crate::directory::io_error;
use crate::target::create_file;

fn snap_path(dir: &Path, position: Position) -> PathBuf {
    dir.join(format!("{:016x}-{:016x}.snap", position.term.0, position.index.0))
}

/// Reads the membership and the v2 store from the `.snap` file for this log position.
pub(super) fn read(dir: &Path, position: Position) -> Result<(Members, SnapV2Store), Error> {
    if position == Position::default() {
        return Ok(Default::default());
    }
    let path = snap_path(dir, position);
    let bytes = fs::read(&path).map_err(|error| io_error("reading", &path, &error))?;
    let conversion_error =
        |reason| Error::DataDir(format!("{} cannot be converted: {reason}", path.display()));
    let damaged = || conversion_error("it is damaged");
    let (json, learners) = decode(bytes.into()).ok_or_else(damaged)?;
    let store: Value = serde_json::from_slice(&json).map_err(|_| damaged())?;
    let v2 = parse_v2_store(&store)
        .ok_or_else(|| conversion_error("its keys of the v2 API are malformed"))?;
    let members = read_store(&json).map(|store| store.members);
    let members = members.filter(|members| !members.current.is_empty());
    let members = members.ok_or_else(|| conversion_error("its members are malformed"))?;
    Ok((members.with_learners(&learners), v2))
}

/// Decodes a `.snap` file into the store's JSON and the learner IDs of the Raft configuration.
fn decode(bytes: Bytes) -> Option<(Bytes, Vec<u64>)> {
    let file = snappb::Snapshot::decode(bytes).ok()?;
    let data = file.data.filter(|data| Some(crc32c::crc32c(data)) == file.crc)?;
    let raftpb::Snapshot { data, metadata } = raftpb::Snapshot::decode(data).ok()?;
    Some((data?, metadata?.conf_state?.learners))
}

/// Extracts the client data and the cluster version from the store's JSON.
pub(super) fn parse_v2_store(store: &Value) -> Option<SnapV2Store> {
    let top = &store["Root"]["Children"];
    let nodes = read_v2(store)?.nodes;
    let events = store["WatcherHub"]["EventHistory"]["Queue"]["Events"].as_array();
    let writes = events.into_iter().flatten().filter_map(|event| {
        v2store::Path::stored(event["node"]["key"].as_str()?.as_bytes())?;
        event["node"]["modifiedIndex"].as_u64()
    });
    let index = store["CurrentIndex"].as_u64()?;
    Some(SnapV2Store {
        nodes,
        index,
        // If membership changes have displaced all client writes from the event history, fall back
        // to the current index.
        last_write: writes.max().unwrap_or(index),
        version: top["0"]["Children"]["version"]["Value"].as_str().and_then(|v| v.parse().ok()),
    })
}

/// Builds a member from its hexadecimal ID, and from JSON objects that each hold some of its
/// fields.
pub(super) fn parse_member(id: &str, objects: &[&str]) -> Option<Member> {
    let mut fields = Map::new();
    for text in objects {
        fields.extend(serde_json::from_str::<Map<_, _>>(text).ok()?);
    }
    fields.insert("id".to_owned(), u64::from_str_radix(id, 16).ok()?.into());
    serde_json::from_value(fields.into()).ok()
}

/// Writes and syncs the `.snap` file for a state's applied position.
pub(super) fn write(dir: &Path, published: &Published) -> Result<(), Error> {
    let numbers = |nodes: &[NodeId]| nodes.iter().map(|node| node.0).collect();
    let conf_state = raftpb::ConfState {
        voters: numbers(&published.conf_state.voters),
        learners: numbers(&published.conf_state.learners),
        ..raftpb::ConfState::default()
    };
    let Position { term, index } = published.applied;
    let conf_state = Some(conf_state);
    let term = Some(term.0);
    let index = Some(index.0);
    // Omit the cluster version, so that every etcd version accepts the file. The exception is a
    // mixed cluster of etcd and etcdd, whose other members keep running at the actual version.
    let version = published.mixed_version().and(published.cluster_version);
    let snapshot = raftpb::Snapshot {
        data: Some(write_store(&published.members, version, &published.v2_content()?).into()),
        metadata: Some(raftpb::SnapshotMetadata { conf_state, index, term }),
    };
    let data = snapshot.encode_to_vec();
    let content = snappb::Snapshot { crc: Some(crc32c::crc32c(&data)), data: Some(data.into()) };
    let path = snap_path(dir, published.applied);
    let written = create_file(&path).and_then(|mut file| {
        file.write_all(&content.encode_to_vec())?;
        file.sync_all()
    });
    written.map_err(|error| io_error("writing", &path, &error))
}
