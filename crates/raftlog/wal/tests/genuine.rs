//! Tests with a real etcd binary: etcd reads WALs written by this crate, and this crate reads
//! etcd's.
//!
//! etcd 3.5.1 can start from the log alone. If the segments in the `wal` directory go back to the
//! beginning, it reports "No snapshot found. Recovering WAL from scratch!", creates a new database
//! and applies every entry again, including the membership. The log must contain what etcd's own
//! bootstrap writes: the member as a configuration change with its JSON, followed by the commands.
//!
//! etcd cannot start from a trimmed log without its first segments ("wal: file not found"). It
//! needs a `.snap` file that matches one of the log's snapshot markers, and a database with the
//! same applied index. If etcd has created these itself, it starts, as the second test shows.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Arc;

use bytes::Bytes;
use harness::{MemberSetup, Process, WAIT_MAX, installed};
use prost::Message;
use proto::etcdserverpb::{InternalRaftRequest, PutRequest, RequestHeader};
use proto::membershippb::{Attributes, ClusterMemberAttrSetRequest, ClusterVersionSetRequest};
use proto::raftpb;
use raftlog::{Identity, Marker, Opened, RaftLog};
use raftlog_wal::files::{Files, FsyncMode, OsFiles};
use raftlog_wal::{SEGMENT_BYTES, Wal};
use units::{ClusterId, ConfState, Entry, EntryKind, HardState, Index, NodeId, Position, Term};

const ETCD: &str = "etcd-3.5.1/bin/etcd";

const IDENTITY: Identity =
    Identity { node: NodeId(0x8e9e_05c5_2164_694d), cluster: ClusterId(0xcdf8_181e_3227_2e4d) };

/// A data directory on which etcd 3.5.1 runs.
struct EtcdDataDir(MemberSetup);

impl EtcdDataDir {
    fn new() -> Self {
        let setup = MemberSetup::new("m1");
        for dir in [setup.data_dir(), setup.data_dir().join("member")] {
            files().create_dir(&dir).expect("creates the directory");
        }
        Self(setup)
    }

    fn wal_dir(&self) -> PathBuf {
        self.0.data_dir().join("member/wal")
    }

    fn open(&self) -> Opened {
        Wal::open(files(), &self.wal_dir(), SEGMENT_BYTES).expect("opens")
    }

    fn start(&self) -> Process {
        // Use a low snapshot count, so that etcd takes a snapshot soon.
        self.0.start(Command::new(installed(ETCD)).arg("--snapshot-count=50"))
    }

    /// Returns the output of etcdctl.
    fn etcdctl(&self, arguments: &[&str]) -> String {
        let mut command = Command::new(installed("etcd-3.5.1/bin/etcdctl"));
        command.args(["--command-timeout=60s", "--endpoints", &self.0.client_url]);
        let output = harness::output(command.args(arguments), "", WAIT_MAX);
        assert!(output.status.success(), "etcdctl {arguments:?}: {output:?}");
        String::from_utf8(output.stdout).expect("etcdctl prints text")
    }
}

fn files() -> Arc<dyn Files> {
    Arc::new(OsFiles { syncs: FsyncMode::Real })
}

/// Returns the entries that etcd writes during bootstrap and its first term, followed by some puts.
fn bootstrap_entries(member: &EtcdDataDir) -> Vec<Entry> {
    let json =
        format!(r#"{{"id":{},"peerURLs":["{}"],"name":"m1"}}"#, IDENTITY.node.0, member.0.peer_url);
    let change = raftpb::ConfChange {
        id: Some(0),
        r#type: Some(raftpb::ConfChangeType::ConfChangeAddNode as i32),
        node_id: Some(IDENTITY.node.0),
        context: Some(json.into()),
    };
    let attributes = ClusterMemberAttrSetRequest {
        member_id: IDENTITY.node.0,
        member_attributes: Some(Attributes {
            name: "m1".to_owned(),
            client_urls: vec![member.0.client_url.clone()],
        }),
    };
    let version = ClusterVersionSetRequest { ver: "3.5.0".to_owned() };
    let mut data: Vec<Bytes> = vec![
        change.encode_to_vec().into(),
        Bytes::new(),
        request(1, |request| request.cluster_member_attr_set = Some(attributes)),
        request(2, |request| request.cluster_version_set = Some(version)),
    ];
    for nth in 0..20 {
        data.push(put(3 + nth, &format!("key-{nth:02}"), &format!("value of {nth}")));
    }
    let entry = |(index, data): (u64, Bytes)| Entry {
        kind: if index == 1 { EntryKind::ConfChange } else { EntryKind::Normal },
        term: Term(if index == 1 { 1 } else { 2 }),
        index: Index(index),
        data,
    };
    (1..).zip(data).map(entry).collect()
}

fn put(id: u64, key: &str, value: &str) -> Bytes {
    let key = key.to_owned().into();
    let value = value.to_owned().into();
    request(id, |request| request.put = Some(PutRequest { key, value, ..Default::default() }))
}

fn request(id: u64, fill: impl FnOnce(&mut InternalRaftRequest)) -> Bytes {
    let header = Some(RequestHeader { id, ..Default::default() });
    let mut request = InternalRaftRequest { header, ..Default::default() };
    fill(&mut request);
    request.encode_to_vec().into()
}

/// Appends, commits and syncs the entries one at a time.
fn append_committed(log: &mut dyn RaftLog, entries: &[Entry]) {
    for entry in entries {
        let hard_state =
            HardState { term: entry.term, vote: Some(IDENTITY.node), commit: entry.index };
        log.append(std::slice::from_ref(entry), Some(hard_state)).expect("appends");
        log.sync().expect("syncs");
    }
}

fn append_and_close(mut opened: Opened, data: Bytes) {
    let term = opened.hard_state.term;
    let index = opened.last.index.next();
    append_committed(&mut *opened.log, &[Entry { kind: EntryKind::Normal, term, index, data }]);
}

/// Reads all keys and values from etcd.
fn all_key_values(member: &EtcdDataDir) -> Vec<(String, String)> {
    let stdout = member.etcdctl(&["get", "", "--prefix"]);
    let lines: Vec<&str> = stdout.lines().collect();
    lines.chunks(2).map(|pair| (pair[0].to_owned(), pair[1].to_owned())).collect()
}

fn count_segments(wal: &Path) -> usize {
    let names = files().list(wal).expect("lists the WAL directory");
    names.iter().filter(|name| name.ends_with(".wal")).count()
}

#[test]
fn etcd_and_this_crate_continue_each_others_logs() {
    let member = EtcdDataDir::new();
    let mut log =
        Wal::create(files(), &member.wal_dir(), IDENTITY, SEGMENT_BYTES).expect("creates").log;
    append_committed(&mut *log, &bootstrap_entries(&member));
    drop(log);

    let etcd = member.start();
    let mut expected: Vec<_> =
        (0..20).map(|nth| (format!("key-{nth:02}"), format!("value of {nth}"))).collect();
    assert_eq!(all_key_values(&member), expected);
    let members = member.etcdctl(&["member", "list"]);
    let node = IDENTITY.node;
    let peer_url = &member.0.peer_url;
    assert!(members.starts_with(&format!("{node}, started, m1, {peer_url}, ")), "{members}");
    let locked = Wal::open(files(), &member.wal_dir(), SEGMENT_BYTES);
    assert!(
        matches!(locked, Err(raftlog::Fault::Locked { .. })),
        "the log is locked while etcd has it open"
    );
    member.etcdctl(&["put", "key-20", "by etcd"]);
    drop(etcd);

    // This crate opens the log again, finds etcd's entry and appends another one.
    let opened = member.open();
    assert_eq!(opened.identity, IDENTITY);
    assert!(opened.last.index > Index(24), "{:?}", opened.last);
    assert!(opened.hard_state.term > Term(2), "etcd had an election");
    append_and_close(opened, put(999, "key-21", "by us"));

    let _etcd = member.start();
    expected.push(("key-20".to_owned(), "by etcd".to_owned()));
    expected.push(("key-21".to_owned(), "by us".to_owned()));
    assert_eq!(all_key_values(&member), expected);
}

#[test]
fn etcd_starts_from_a_trimmed_multi_segment_log_with_its_own_snapshot() {
    let member = EtcdDataDir::new();
    let mut log = Wal::create(files(), &member.wal_dir(), IDENTITY, 1000).expect("creates").log;
    let mut entries = bootstrap_entries(&member);
    for nth in 20..200 {
        let value = "v".repeat(usize::try_from(nth).expect("fits in usize"));
        entries.push(Entry {
            kind: EntryKind::Normal,
            term: Term(2),
            index: Index(entries.len() as u64 + 1),
            data: put(3 + nth, &format!("key-{nth:03}"), &value),
        });
    }
    append_committed(&mut *log, &entries);
    drop(log);
    let before = count_segments(&member.wal_dir());
    assert!(before > 10, "{before}");

    // The timing of etcd's snapshots varies, so restart it until the log has a recent snapshot
    // marker.
    let opened = (0..20).find_map(|_| {
        let etcd = member.start();
        assert_eq!(all_key_values(&member).len(), 200);
        member.etcdctl(&["put", "key-00", "by etcd"]);
        drop(etcd);
        let opened = member.open();
        (opened.marker.position.index > Index(150)).then_some(opened)
    });
    let opened = opened.expect("etcd takes a snapshot");
    assert_eq!(opened.marker.conf_state.voters, [IDENTITY.node]);
    assert!(
        count_segments(&member.wal_dir()) < 5,
        "opening removes the segments before the marker"
    );
    assert!(opened.log.reader().bounds().0 > Index(150));
    append_and_close(opened, put(9999, "key-01", "by us"));

    let _etcd = member.start();
    let key_values = all_key_values(&member);
    assert_eq!(key_values.len(), 200);
    assert_eq!(key_values[0], ("key-00".to_owned(), "by etcd".to_owned()));
    assert_eq!(key_values[1], ("key-01".to_owned(), "by us".to_owned()));
    assert_eq!(key_values[199], ("key-199".to_owned(), "v".repeat(199)));
}

#[test]
fn etcd_does_not_start_from_a_trimmed_log_without_a_snapshot() {
    let member = EtcdDataDir::new();
    let mut log = Wal::create(files(), &member.wal_dir(), IDENTITY, 1000).expect("creates").log;
    append_committed(&mut *log, &bootstrap_entries(&member));
    let before = count_segments(&member.wal_dir());
    log.trim(&Marker {
        position: Position { term: Term(2), index: Index(20) },
        conf_state: ConfState { voters: vec![IDENTITY.node], ..ConfState::default() },
    })
    .expect("trims");
    drop(log);
    assert!(count_segments(&member.wal_dir()) < before, "segments were removed");
    let etcd = member.0.spawn(&mut Command::new(installed(ETCD)));
    etcd.wait_for_line("wal: file not found", WAIT_MAX).expect("etcd logs the reason");
    assert_ne!(etcd.wait_for_exit(), Some(0));
}
