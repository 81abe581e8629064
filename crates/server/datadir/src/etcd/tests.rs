//! Tests for converting one member of a mixed cluster from etcd to etcdd and back, and for
//! restores.

use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;
use prost::Message;
use raftlog::{Identity, Opened};
use state::mixed::ClusterTransition;
use state::mixed::V2Request;
use state::{Command, CommonVersion, Level, Member, MemberChange, Members, Published};
use tempfile::TempDir;
use units::{ClusterId, Entry, EntryKind, HardState, Index, NodeId, Revision, Term, Time};

use super::database::{self, BoltDatabase, etcd_version};
use super::mixed_import::RETAINED_ENTRIES_MAX;
use super::to_etcd_swap::ToEtcdSwap;
use super::{
    AdoptionSettings, ConversionPeers, DB, WAL, adopt, archived_etcd_dirs, default_wal_dir,
    hash_kv, snap, snap_dir,
};
use crate::convert::{StoppedMember, check_log_matches_engine, log_site};
use crate::directory::{DirOwner, FROM_ETCD_WORK_DIR, TO_ETCD_WORK_DIR};
use crate::{Conversion, Error, Parts, log, machine};

const RUNNING: ConversionPeers = ConversionPeers::Running { outdated: None };

/// The data directory of member 1 in a three-member cluster.
struct Fixture {
    temp_dir: TempDir,
    root: PathBuf,
    wal_dir: Option<PathBuf>,
    entries: Vec<Entry>,
    hard_state: HardState,
}

fn member(id: u64) -> Member {
    let peer_urls = vec![format!("http://127.0.0.1:{id}")];
    Member { id, peer_urls, is_learner: false, name: String::new(), client_urls: Vec::new() }
}

/// Encodes a command as etcd does.
fn encode_command(fill: impl FnOnce(&mut Command)) -> Bytes {
    let mut command = Command::default();
    fill(&mut command);
    command.encode_to_vec().into()
}

fn put(key: &'static str) -> Bytes {
    encode_command(|command| command.put.get_or_insert_default().key = key.into())
}

/// Encodes the command that sets the cluster version to `3.minor`.
fn version(minor: u16) -> Bytes {
    state::encode(&CommonVersion { version: etcd_version(minor), level: Level::FIRST }.command())
}

fn v2(method: &str, path: &'static str, value: &'static str) -> Bytes {
    let method = method.to_owned();
    let path = path.into();
    let value = value.into();
    V2Request { method, path, value, ..V2Request::default() }.encode_to_vec().into()
}

/// Encodes the `etcdctl migrate finish` command, which makes a cluster with these members
/// etcdd-only.
fn migrate_finish(ids: &[u64]) -> Bytes {
    let current = ids.iter().map(|id| (NodeId(*id), member(*id))).collect();
    state::encode(&ClusterTransition::Finish.command(&Members { current, ..Members::default() }))
}

fn enable_auth() -> Vec<Bytes> {
    let root = || "root".to_owned();
    vec![
        encode_command(|command| {
            let user = command.auth_user_add.get_or_insert_default();
            user.name = root();
            user.hashed_password = "aGFzaA==".to_owned();
        }),
        encode_command(|command| command.auth_role_add.get_or_insert_default().name = root()),
        encode_command(|command| {
            let grant = command.auth_user_grant_role.get_or_insert_default();
            grant.user = root();
            grant.role = root();
        }),
        encode_command(|command| _ = command.auth_enable.get_or_insert_default()),
    ]
}

fn entries_of(opened_log: &Opened) -> Vec<Entry> {
    let mut entries = Vec::new();
    let mut collect = |entry: Entry| -> Result<(), Error> {
        entries.push(entry);
        Ok(())
    };
    log::for_each_entry(opened_log, opened_log.marker.position.index, &mut collect).unwrap();
    entries
}

impl Fixture {
    /// Writes an etcd data directory. Its log has the bootstrap entries, then `stored` (already in
    /// the database), then `committed` (not in the database), then `uncommitted`.
    fn new([stored, committed, uncommitted]: [&[Bytes]; 3]) -> Self {
        let mut entries = state::bootstrap(&[1, 2, 3].map(member));
        let all = (4..).zip(stored.iter().chain(committed).chain(uncommitted));
        entries.extend(all.map(|(index, data)| Entry {
            kind: EntryKind::Normal,
            term: Term(2),
            index: Index(index),
            data: data.clone(),
        }));
        let commit = entries.len() - uncommitted.len();
        Self::from_entries(entries, 3 + stored.len(), commit)
    }

    /// Writes an etcd data directory with this log. The first `consistent_index` entries are in the
    /// database, and the first `commit` entries are committed.
    fn from_entries(entries: Vec<Entry>, consistent_index: usize, commit: usize) -> Self {
        let temp_dir = tempfile::tempdir().unwrap();
        let parts = Parts::compiled_in();
        let root = temp_dir.path().join("data");
        let engine = parts.choose(None, None).unwrap().engine;
        let backend = engine.open_for_tools(&temp_dir.path().join("engine")).unwrap();
        let mut machine = machine::open(&backend, 1).unwrap();
        let mut applied = entries[..consistent_index].to_vec();
        for entry in &mut applied {
            // etcd keeps v2 keys out of its database, and treats migration commands as no-ops.
            if V2Request::of(entry).is_some_and(|request| request.to_store_request().is_some())
                || super::entries::migration_command(entry).is_some()
            {
                entry.data = Bytes::new();
            }
        }
        machine.apply(Time::default(), &applied).unwrap();
        fs::create_dir_all(snap_dir(&root)).unwrap();
        let db = snap_dir(&root).join(DB);
        database::dump_mixed(&db, machine.published(), &mut |_| {}).unwrap();

        let (_, wal) = parts.logs.choose(Some(WAL)).unwrap();
        let identity = Identity { node: NodeId(1), cluster: ClusterId(7) };
        let mut opened_log = wal.create(&log_site(&default_wal_dir(&root)), identity).unwrap();
        let hard_state =
            HardState { term: Term(3), vote: Some(NodeId(2)), commit: Index(commit as u64) };
        opened_log.log.append(&entries, Some(hard_state)).unwrap();
        opened_log.log.sync().unwrap();
        Self { temp_dir, root, wal_dir: None, entries, hard_state }
    }

    /// Creates an etcd 3.5 member with one stored, one committed and one uncommitted put.
    fn typical() -> Self {
        let name = v2("PUT", "/0/members/2/attributes", r#"{"name":"b","clientURLs":[]}"#);
        let stored = [version(0), name, v2("PUT", "/0/version", "3.5.0"), put("a")];
        let login = encode_command(|command| {
            command.authenticate.get_or_insert_default().name = "a".into()
        });
        let name = v2("PUT", "/0/members/3/attributes", r#"{"name":"c","clientURLs":[]}"#);
        Self::new([&stored, &[put("b")], &[login, name, put("c")]])
    }

    fn with_wal_dir(mut self) -> Self {
        let wal_dir = self.temp_dir.path().join("log");
        fs::rename(default_wal_dir(&self.root), &wal_dir).unwrap();
        self.wal_dir = Some(wal_dir);
        self
    }

    /// Converts the directory to etcdd. Returns the IDs of the members that the conversion probed.
    fn adopt(&self, probe_result: Result<ConversionPeers, Error>) -> Result<Vec<u64>, Error> {
        let adoption = AdoptionSettings {
            data_dir: self.root.clone(),
            wal_dir: self.wal_dir.clone(),
            learners_max: 1,
            stores: Parts::compiled_in().choose(None, None).unwrap(),
        };
        let mut probed = Vec::new();
        let mut probe = |members: &[Member]| {
            probed.extend(members.iter().map(|member| member.id));
            probe_result.clone()
        };
        adopt(&adoption, &mut probe, &mut |_| {})?;
        Ok(probed)
    }

    fn conversion(&self) -> Conversion {
        Conversion {
            data_dir: self.root.clone(),
            wal_dir: self.wal_dir.clone(),
            output_dir: self.temp_dir.path().join("output"),
            backend: None,
            raft_log: None,
        }
    }

    fn open_log(&self) -> Opened {
        open_log(&self.wal_dir.clone().unwrap_or_else(|| default_wal_dir(&self.root)))
    }

    fn published(&self) -> Result<Arc<Published>, Error> {
        let stopped_member =
            StoppedMember::find(&Parts::compiled_in(), &self.root, self.wal_dir.as_deref())?;
        machine::published(&stopped_member.stores.engine.open_for_tools(&stopped_member.engine)?)
            .map(|published| Arc::new(published.closed()))
    }

    /// Checks that the log has the original term, vote and entries after this index.
    fn check_log(&self, opened_log: &Opened, after: usize) {
        assert_eq!(opened_log.hard_state, self.hard_state);
        assert_eq!(opened_log.marker.position.term, self.entries[after - 1].term);
        assert_eq!(entries_of(opened_log), self.entries[after..]);
    }

    /// Checks the result of converting the [`typical`](Self::typical) member back to etcd.
    fn check_owned_by_etcd(&self) {
        assert_eq!(DirOwner::of(&self.root), Ok(DirOwner::Etcd));
        assert_eq!(archived_etcd_dirs(&self.root), Ok(Vec::new()));
        assert!(!self.root.join("member").join(TO_ETCD_WORK_DIR).exists());
        self.check_log(&self.open_log(), 8);
        assert_eq!(hash_kv(&snap_dir(&self.root).join(DB), 0).unwrap().revision, 3);
    }
}

fn open_log(wal_dir: &Path) -> Opened {
    let (_, wal) = Parts::compiled_in().logs.choose(Some(WAL)).unwrap();
    wal.open(&log_site(wal_dir)).unwrap()
}

#[test]
fn a_round_trip_through_etcdd_preserves_version_vote_and_entries() {
    let fixture = Fixture::typical();
    assert_eq!(fixture.adopt(Ok(RUNNING)), Ok(vec![2, 3]));
    assert_eq!(fixture.adopt(Err(Error::DataDir("must not probe".to_owned()))), Ok(Vec::new()));
    let check_state = || {
        let published = fixture.published().unwrap();
        let versions = (published.cluster_version, published.mixed_version());
        assert_eq!(
            (versions, published.level),
            ((Some(etcd_version(5)), Some(etcd_version(5))), Level(0))
        );
        assert_eq!(published.snapshot.revision(), Revision(3));
        let names = published.members.current.values().map(|member| member.name.as_str());
        assert_eq!(names.collect::<Vec<_>>(), ["", "b", ""]);
        check_log_matches_engine(&fixture.open_log(), &published).unwrap();
    };
    check_state();
    fixture.check_log(&fixture.open_log(), 3);

    let conversion = fixture.conversion();
    let parts = Parts::compiled_in();
    let copied = conversion.to_etcd(&parts, &mut |_| {}).unwrap();
    fixture.check_log(&open_log(&default_wal_dir(&conversion.output_dir)), 8);
    let database = BoltDatabase::open(&snap_dir(&conversion.output_dir).join(DB)).unwrap();
    assert_eq!(database.file().cluster_version(), Ok(Some(etcd_version(5))));
    assert_eq!(conversion.to_etcd_in_place(&parts, &mut |_| {}), Ok(Some(copied)));
    fixture.check_owned_by_etcd();
    assert_eq!(conversion.to_etcd_in_place(&parts, &mut |_| {}), Ok(None));

    assert_eq!(fixture.adopt(Ok(RUNNING)), Ok(vec![2, 3]));
    check_state();
}

#[test]
fn an_import_applies_version_changes_and_retains_a_bounded_log() {
    let mut stored = vec![Bytes::new(); RETAINED_ENTRIES_MAX as usize];
    stored.push(version(6));
    let fixture = Fixture::new([&stored, &[version(7)], &[]]);
    fixture.adopt(Ok(RUNNING)).unwrap();
    let published = fixture.published().unwrap();
    assert_eq!([published.cluster_version, published.mixed_version()], [Some(etcd_version(7)); 2]);
    fixture.check_log(&fixture.open_log(), 5);
}

#[test]
fn the_peer_probe_includes_members_that_are_only_in_the_log() {
    let mut entries = state::bootstrap(&[1, 2, 3].map(member));
    let remove = |id| MemberChange::Remove { id: NodeId(id) };
    for (index, change) in (4..).zip([remove(2), MemberChange::Add(member(4)), remove(3)]) {
        let change = change.to_conf_change(0);
        let change = proto::raftpb::ConfChange {
            id: Some(0),
            r#type: Some(i32::from(change.kind as u8)),
            node_id: change.node.map(|node| node.0),
            context: Some(change.context),
        };
        let kind = EntryKind::ConfChange;
        let data = change.encode_to_vec().into();
        entries.push(Entry { kind, term: Term(2), index: Index(index), data });
    }
    assert_eq!(
        Fixture::from_entries(entries, 3, 4).adopt(Ok(ConversionPeers::Stopped)),
        Ok(vec![3, 4])
    );
    let single_member = Fixture::from_entries(state::bootstrap(&[member(1)]), 1, 1);
    assert_eq!(
        single_member.adopt(Err(Error::DataDir("must not probe".to_owned()))),
        Ok(Vec::new())
    );
}

#[test]
fn a_member_that_cannot_run_alongside_etcd_is_not_converted() {
    let outdated = || Ok(ConversionPeers::Running { outdated: Some("etcd 3.5.1".to_owned()) });
    let with_auth = |minor| [enable_auth(), vec![version(minor)]].concat();
    let downgrade = encode_command(|command| *command = state::downgrade_to(Some(etcd_version(5))));
    let password = encode_command(|command| {
        command.auth_user_change_password.get_or_insert_default().password = "secret".repeat(13);
    });
    let key = v2("PUT", "/0/other", "1");
    for (stored, uncommitted, probe_result, expected) in [
        (vec![version(5)], vec![], Err(Error::DataDir("no answer".to_owned())), "no answer"),
        (vec![version(0)], vec![], Ok(RUNNING), "has no version yet"),
        (vec![version(3)], vec![], Ok(RUNNING), "version is 3.3.0"),
        (vec![version(5)], vec![key], Ok(RUNNING), "only etcd can apply it"),
        (vec![version(4)], vec![password], Ok(RUNNING), "only etcd can apply it"),
        (with_auth(4), vec![], Ok(RUNNING), "authentication is enabled"),
        (with_auth(5), vec![], outdated(), "--unsafe-allow-outdated-etcd"),
        (vec![version(6), downgrade], vec![], Ok(RUNNING), "a downgrade to 3.5.0"),
    ] {
        let fixture = Fixture::new([&stored, &[], &uncommitted]);
        let error = fixture.adopt(probe_result).unwrap_err().to_string();
        assert!(error.contains(expected), "{error}");
        assert_eq!(DirOwner::of(&fixture.root), Ok(DirOwner::Etcd));
        assert!(!fixture.root.join("member").join(FROM_ETCD_WORK_DIR).exists());
    }
    Fixture::new([&with_auth(5), &[], &[]]).adopt(Ok(RUNNING)).unwrap();
    Fixture::typical().adopt(outdated()).unwrap();
}

#[test]
fn v2_keys_and_the_v2_index_survive_a_round_trip_through_etcdd() {
    let stored = [version(5), v2("PUT", "/1/a", "1"), v2("POST", "/1/q", "2"), put("a")];
    let committed = [v2("DELETE", "/1/a", ""), v2("POST", "/1/q", "3")];
    let fixture = Fixture::new([&stored, &committed, &[v2("PUT", "/1/b", "4")]]);
    fixture.adopt(Ok(RUNNING)).unwrap();
    fixture.check_log(&fixture.open_log(), 3);

    fixture.conversion().to_etcd_in_place(&Parts::compiled_in(), &mut |_| {}).unwrap();
    let position = fixture.open_log().marker.position;
    let (_, store) = snap::read(&snap_dir(&fixture.root), position).unwrap();
    let keys: Vec<&[u8]> = store.nodes.iter().map(v2store::Node::key).collect();
    // Adding three members and setting the version use up the first four v2 indexes.
    let expected = ["/q", "/q/00000000000000000006", "/q/00000000000000000008"];
    assert_eq!((keys, store.index), (expected.map(str::as_bytes).to_vec(), 8));
}

#[test]
fn deleted_v2_keys_do_not_block_a_conversion_to_etcd() {
    // An empty v2 store is not imported. A deleted user leaves its parent directories behind.
    for (path, is_used) in [("/1/a", false), ("/2/users/a", true)] {
        let stored = [version(5), v2("PUT", path, "1"), v2("DELETE", path, ""), put("a")];
        let fixture = Fixture::new([&stored, &[], &[]]);
        fixture.adopt(Ok(ConversionPeers::Stopped)).unwrap();
        assert_eq!(fixture.published().unwrap().v2_summary().is_used, is_used);
        fixture.conversion().to_etcd(&Parts::compiled_in(), &mut |_| {}).unwrap();
    }
}

#[test]
fn in_place_conversion_is_rejected_once_the_migration_is_finished_or_finishing() {
    for (peer_state, expected) in
        [(ConversionPeers::Stopped, "migrate reopen"), (RUNNING, "not applied yet")]
    {
        let fixture = Fixture::new([&[version(5)], &[], &[migrate_finish(&[1, 2, 3])]]);
        fixture.adopt(Ok(peer_state)).unwrap();
        let converted = fixture.conversion().to_etcd_in_place(&Parts::compiled_in(), &mut |_| {});
        let error = converted.unwrap_err().to_string();
        assert!(error.contains(expected), "{error}");
        assert!(!fixture.root.join("member").join(TO_ETCD_WORK_DIR).exists());
        fixture.published().unwrap();
    }
}

#[test]
fn a_member_never_stays_in_mixed_mode_past_the_migrate_finish_entry() {
    // The membership comes from the log before etcd 3.6, and from the database since then.
    for minor in [5, 6] {
        let fixture =
            Fixture::new([&[version(minor), migrate_finish(&[1, 2, 3]), put("a")], &[], &[]]);
        let error = fixture.adopt(Ok(RUNNING)).unwrap_err().to_string();
        assert!(error.contains("entry 5 ") && error.contains("finished the migration"), "{error}");
        assert_eq!(DirOwner::of(&fixture.root), Ok(DirOwner::Etcd));

        // Every member rejected the first `finish`, which has the wrong member list. The second one
        // is not in the database yet, so etcdd applies it.
        let fixture = Fixture::new([
            &[version(minor), migrate_finish(&[1, 2])],
            &[migrate_finish(&[1, 2, 3])],
            &[],
        ]);
        fixture.adopt(Ok(RUNNING)).unwrap();
        let published = fixture.published().unwrap();
        assert_eq!((published.level, published.mixed_version()), (Level::MIGRATION, None));
    }
}

#[test]
fn an_unreadable_conversion_to_etcd_counts_as_committed() {
    let fixture = Fixture::typical();
    fixture.adopt(Ok(RUNNING)).unwrap();
    // Permissions would not stop root, so cause the error by putting a file where the directory
    // belongs.
    fs::write(fixture.root.join("member").join(TO_ETCD_WORK_DIR), "").unwrap();
    assert_eq!(DirOwner::of(&fixture.root), Ok(DirOwner::ConvertingToEtcd));
}

#[test]
fn a_conversion_to_etcd_resumes_after_a_crash_at_any_step() {
    let parts = Parts::compiled_in();
    let count = ToEtcdSwap::steps().len();
    // `steps_done` is the number of steps that run after the commit. `None` simulates a crash
    // before the commit. The second-to-last step hands the directory over to etcd.
    for steps_done in [None].into_iter().chain((0..count).map(Some)) {
        let fixture = Fixture::typical().with_wal_dir();
        fixture.adopt(Ok(RUNNING)).unwrap();
        let conversion = fixture.conversion();
        let swap = ToEtcdSwap::new(&fixture.root, fixture.wal_dir.as_deref());
        drop(conversion.prepare(&swap, &parts, &mut |_| {}).unwrap());
        if let Some(steps_done) = steps_done {
            swap.commit().unwrap();
            for step in &ToEtcdSwap::steps()[..steps_done] {
                step(&swap).unwrap();
            }
        }
        assert_eq!(fixture.published().is_ok(), steps_done.is_none());
        let is_etcd_dir = BoltDatabase::open(&snap_dir(&fixture.root).join(DB)).is_ok();
        assert_eq!(is_etcd_dir, steps_done == Some(count - 1));
        if steps_done.is_some() && !is_etcd_dir {
            let other = Conversion { wal_dir: None, ..conversion.clone() };
            let error = other.to_etcd_in_place(&parts, &mut |_| {}).unwrap_err().to_string();
            assert!(error.contains("again with --wal-dir="), "{error}");
        }
        let converted = conversion.to_etcd_in_place(&parts, &mut |_| {}).unwrap();
        assert_eq!(converted.is_some(), steps_done.is_none());
        fixture.check_owned_by_etcd();
    }
}

#[test]
fn a_conversion_from_etcd_removes_leftovers_of_a_conversion_to_etcd() {
    let fixture = Fixture::typical();
    fixture.adopt(Ok(RUNNING)).unwrap();
    let swap = ToEtcdSwap::new(&fixture.root, None);
    drop(fixture.conversion().prepare(&swap, &Parts::compiled_in(), &mut |_| {}).unwrap());
    swap.commit().unwrap();
    let [install_steps @ .., _clean_up] = ToEtcdSwap::steps();
    for step in install_steps {
        step(&swap).unwrap();
    }
    fixture.adopt(Ok(RUNNING)).unwrap();
    fixture.published().unwrap();
}

#[test]
fn a_restore_loads_an_intact_file_and_cleans_up_after_a_damaged_one() {
    let large = encode_command(|command| {
        let put = command.put.get_or_insert_default();
        put.key = "key".into();
        put.value = vec![b'v'; 10_000].into();
    });
    let fixture = Fixture::new([&vec![large; 100], &[], &[]]);
    let content = fs::read(snap_dir(&fixture.root).join(DB)).unwrap();
    let mut hasher = bolt::digest::Hasher::new();
    hasher.update(&content);
    let intact = [&content[..], &hasher.finish()[..]].concat();
    let parent = fixture.temp_dir.path().join("new");
    let restore = super::SnapshotRestore {
        snapshot: fixture.temp_dir.path().join("snapshot"),
        data_dir: parent.join("nested/data"),
        wal_dir: None,
        name: "a".to_owned(),
        peer_urls: "http://127.0.0.1:1".to_owned(),
        cluster: "a=http://127.0.0.1:1".to_owned(),
        token: String::new(),
        skips_hash_check: false,
        bump: None,
    };
    let run = |file: &[u8]| {
        fs::write(&restore.snapshot, file).unwrap();
        restore.run(&Parts::compiled_in().choose(None, None).unwrap(), &mut |_| {})
    };
    // Only the digest detects a modified value. An erased page also makes the load itself fail.
    let middle = intact.len() / 2;
    let value = middle + intact[middle..].windows(8).position(|it| it == b"vvvvvvvv").unwrap();
    for erased in [value..value + 1, middle..middle + (64 << 10)] {
        let mut damaged = intact.clone();
        damaged[erased].fill(0);
        let error = run(&damaged).unwrap_err().to_string();
        assert!(error.contains("expected sha256") && !parent.exists(), "{error}");
    }
    let error = run(&content).unwrap_err().to_string();
    assert!(error.contains("snapshot missing hash") && !parent.exists(), "{error}");
    run(&intact).unwrap();
}
