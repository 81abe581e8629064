//! The fuzz target that decodes Raft log entries and applies them to the state machine.

use std::sync::{Arc, LazyLock};
use std::time::Duration;

use backend::{MemBackend, MemDisk};
use bytes::Bytes;
use fastrand::Rng;
use prost_reflect::DescriptorPool;
use state::{CommonVersion, Config, LeaseConfig, Level, ReplicatedState, Version};
use units::{Entry, EntryKind, Index, NodeId, Term, Time};

use crate::input::{join, number, pick, pick_word, several, split};
use crate::protobuf::{delimited, message, numbers, varint};

static POOL: LazyLock<DescriptorPool> =
    LazyLock::new(|| DescriptorPool::decode(proto::DESCRIPTORS).expect("they are valid"));

/// The field numbers of a command that hold a client API request, with the name of the request.
const REQUESTS: &[(u32, &str)] = &[
    (3, "Range"),
    (4, "Put"),
    (5, "DeleteRange"),
    (6, "Txn"),
    (7, "Compaction"),
    (8, "LeaseGrant"),
    (9, "LeaseRevoke"),
    (10, "Alarm"),
    (11, "LeaseCheckpoint"),
    (1000, "AuthEnable"),
    (1011, "AuthDisable"),
    (1012, "Authenticate"),
    (1100, "AuthUserAdd"),
    (1101, "AuthUserDelete"),
    (1103, "AuthUserChangePassword"),
    (1104, "AuthUserGrantRole"),
    (1105, "AuthUserRevokeRole"),
    (1200, "AuthRoleAdd"),
    (1201, "AuthRoleDelete"),
    (1203, "AuthRoleGrantPermission"),
    (1204, "AuthRoleRevokePermission"),
];

const KINDS: [EntryKind; 3] = [EntryKind::Normal, EntryKind::ConfChange, EntryKind::ConfChangeV2];

const CONFIG: Config = Config {
    node: NodeId(1),
    lease: LeaseConfig {
        ttl_min_s: 2,
        election_timeout: Duration::from_secs(1),
        retry: Duration::from_secs(1),
        checkpoint_every: None,
    },
    quota_bytes: None,
    learners_max: 1,
    store_checkpoints: true,
    retention: None,
    level: Level::NEWEST,
};

/// Generates an input whose first section is etcd's minor version for a mixed cluster, or empty
/// otherwise. Each later section is the kind and the data of one entry.
pub(crate) fn entries(random: &mut Rng) -> Vec<u8> {
    let minor = (random.u8(..3) == 0).then(|| random.u8(4..=7));
    join(&[vec![Vec::from_iter(minor)], several(random, 8, entry)].concat())
}

fn entry(random: &mut Rng) -> Vec<u8> {
    let id = random.u64(1..4);
    let member = format!(r#"{{"id":{id},"peerURLs":["http://m{id}:1"],"name":"m"}}"#);
    let command = match random.u8(..16) {
        0 | 1 => {
            return [vec![1], numbers(&[7, random.u64(..4), id]), delimited(4, member)].concat();
        }
        2 => {
            let method = delimited(2, pick_word(random, "PUT PUT POST DELETE SYNC QGET"));
            let path =
                delimited(3, pick_word(random, "/0/members/1/attributes /0/version /1/a /1/a/b"));
            let value = delimited(4, pick(random, &["3.5.0", &member]));
            return [vec![0], varint(1, 7), method, path, value].concat();
        }
        3 => delimited(1300, delimited(1, pick_word(random, "3.5.0 3.6.0 3.7.0"))),
        4 => delimited(1301, [varint(1, id), delimited(2, delimited(1, "m"))].concat()),
        5 => delimited(1302, [varint(1, 1), delimited(2, "3.6.0")].concat()),
        choice => {
            // Half of the time, choose among the key and lease requests only.
            let (tag, name) =
                pick(random, if choice % 2 == 0 { &REQUESTS[1..6] } else { REQUESTS });
            let kind = POOL.get_message_by_name(&format!("etcdserverpb.{name}Request"));
            delimited(tag, message(random, &kind.expect("the client API has this request")))
        }
    };
    let header = [varint(1, 7), delimited(2, "root"), varint(3, number(random))].concat();
    [vec![0], delimited(100, header), command].concat()
}

/// Checks that each entry either applies or fails with an error, and that the resulting state can
/// be reopened.
pub(crate) fn check_entries(input: &[u8]) -> bool {
    let sections = split(input);
    let backend = Arc::new(MemBackend::open(&MemDisk::new()).expect("the disk is new"));
    let mut common = CommonVersion { version: etcd_version(7), level: Level::NEWEST };
    if let [minor @ 4..=7] = *sections[0] {
        common = CommonVersion { version: etcd_version(minor), level: Level::FIRST };
        state::mixed::seed(&*backend, common.version).expect("the engine has no faults");
    }
    let mut machine = ReplicatedState::open(backend.clone(), CONFIG).expect("the engine is new");
    let first = [&[0], &*state::encode(&common.command())].concat();
    let all = [&*first].into_iter().chain(sections[1..].iter().copied());
    for (index, (kind, data)) in (1..).zip(all.filter_map(<[u8]>::split_first)) {
        let kind = KINDS[usize::from(*kind) % KINDS.len()];
        let data = Bytes::copy_from_slice(data);
        if kind != EntryKind::Normal && node::decode_change(kind, &data).is_err() {
            return false;
        }
        if let Ok(command) = state::decode(data.clone()) {
            assert!(!state::describe::command(&command).is_empty());
            assert_eq!(state::decode(state::encode(&command)), Ok(command));
        }
        let entry = Entry { kind, term: Term(1), index: Index(index), data };
        if machine.apply_group(Time::ZERO, &[entry], &|_| true).is_err() {
            return false;
        }
    }
    let revision = machine.published().snapshot.revision();
    drop(machine);
    let machine =
        ReplicatedState::open(backend, CONFIG).expect("the machine reads what it has written");
    assert_eq!(machine.published().snapshot.revision(), revision);
    true
}

fn etcd_version(minor: u8) -> Version {
    Version { major: 3, minor: minor.into(), patch: 0 }
}
