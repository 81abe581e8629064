//! Conversions of one member of an open cluster, from etcd and back.

use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;
use prost::Message;
use raftlog::{Identity, Opened};
use state::open::V2Request;
use state::{Command, CommonVersion, Level, Member, MemberChange, Members, Published};
use tempfile::TempDir;
use units::{ClusterId, Entry, EntryKind, HardState, Index, NodeId, Revision, Term, Time};

use super::beside::KEPT_ENTRIES;
use super::database::{self, Database, release};
use super::handover::Handover;
use super::{
    Adoption, DB, Others, WAL, adopt_beside, former_files, hash_kv, snap, snap_folder, wal_folder,
};
use crate::convert::{Stopped, check_fit, site};
use crate::directory::{CONVERTING, LEAVING, Owner};
use crate::{Conversion, Error, Parts, log, machine};

const RUNNING: Others = Others::Running { outdated: None };

/// The directory of the first of three members.
struct Fixture {
    folder: TempDir,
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
fn plain(fill: impl FnOnce(&mut Command)) -> Bytes {
    let mut command = Command::default();
    fill(&mut command);
    command.encode_to_vec().into()
}

fn put(key: &'static str) -> Bytes {
    plain(|command| command.put.get_or_insert_default().key = key.into())
}

fn version(minor: u16) -> Bytes {
    state::encode(&CommonVersion { version: release(minor), level: Level::FIRST }.command())
}

fn v2(method: &str, path: &'static str, value: &'static str) -> Bytes {
    let (method, path, value) = (method.to_owned(), path.into(), value.into());
    V2Request { method, path, value, ..V2Request::default() }.encode_to_vec().into()
}

/// The entry that closes a cluster with these members.
fn finish(ids: &[u64]) -> Bytes {
    let current = ids.iter().map(|id| (NodeId(*id), member(*id))).collect();
    state::encode(&state::open::finish(&Members { current, ..Members::default() }))
}

fn enable_auth() -> Vec<Bytes> {
    let root = || "root".to_owned();
    vec![
        plain(|command| {
            let user = command.auth_user_add.get_or_insert_default();
            (user.name, user.hashed_password) = (root(), "aGFzaA==".to_owned());
        }),
        plain(|command| command.auth_role_add.get_or_insert_default().name = root()),
        plain(|command| {
            let grant = command.auth_user_grant_role.get_or_insert_default();
            (grant.user, grant.role) = (root(), root());
        }),
        plain(|command| _ = command.auth_enable.get_or_insert_default()),
    ]
}

fn entries_of(opened: &Opened) -> Vec<Entry> {
    let mut entries = Vec::new();
    let mut collect = |entry: Entry| -> Result<(), Error> {
        entries.push(entry);
        Ok(())
    };
    log::each_entry(opened, opened.marker.position.index, &mut collect).unwrap();
    entries
}

impl Fixture {
    /// Writes a directory of etcd. Its log has the founders, the entries that the database has,
    /// other committed ones, and uncommitted ones.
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
        Self::of(entries, 3 + stored.len(), commit)
    }

    fn of(entries: Vec<Entry>, stored: usize, commit: usize) -> Self {
        let (folder, parts) = (tempfile::tempdir().unwrap(), Parts::compiled_in());
        let root = folder.path().join("data");
        let engine = parts.choose(None, None).unwrap().engine;
        let backend = engine.open_for_tools(&folder.path().join("engine")).unwrap();
        let mut machine = machine::open(&backend, 1).unwrap();
        let mut applied = entries[..stored].to_vec();
        for entry in &mut applied {
            // The database does not contain the keys of the v2 API, and etcd closes no cluster.
            if V2Request::of(entry).is_some_and(|request| request.to_store_request().is_some())
                || super::entries::transition(entry).is_some()
            {
                entry.data = Bytes::new();
            }
        }
        machine.apply(Time::default(), &applied).unwrap();
        fs::create_dir_all(snap_folder(&root)).unwrap();
        let db = snap_folder(&root).join(DB);
        database::dump_open(&db, machine.published(), &mut |_| {}).unwrap();

        let (_, wal) = parts.logs.choose(Some(WAL)).unwrap();
        let identity = Identity { node: NodeId(1), cluster: ClusterId(7) };
        let mut opened = wal.create(&site(&wal_folder(&root)), identity).unwrap();
        let hard_state =
            HardState { term: Term(3), vote: Some(NodeId(2)), commit: Index(commit as u64) };
        opened.log.append(&entries, Some(hard_state)).unwrap();
        opened.log.sync().unwrap();
        Self { folder, root, wal_dir: None, entries, hard_state }
    }

    /// A member of a cluster of etcd 3.5, with one key of each kind of entry.
    fn usual() -> Self {
        let name = v2("PUT", "/0/members/2/attributes", r#"{"name":"b","clientURLs":[]}"#);
        let stored = [version(0), name, v2("PUT", "/0/version", "3.5.0"), put("a")];
        let login = plain(|command| command.authenticate.get_or_insert_default().name = "a".into());
        let name = v2("PUT", "/0/members/3/attributes", r#"{"name":"c","clientURLs":[]}"#);
        Self::new([&stored, &[put("b")], &[login, name, put("c")]])
    }

    fn with_wal_dir(mut self) -> Self {
        let wal_dir = self.folder.path().join("log");
        fs::rename(wal_folder(&self.root), &wal_dir).unwrap();
        self.wal_dir = Some(wal_dir);
        self
    }

    /// Returns the ids of the members that the conversion asks for.
    fn adopt(&self, answer: Result<Others, Error>) -> Result<Vec<u64>, Error> {
        let adoption = Adoption {
            data_dir: self.root.clone(),
            wal_dir: self.wal_dir.clone(),
            learners_max: 1,
            chosen: Parts::compiled_in().choose(None, None).unwrap(),
        };
        let mut asked = Vec::new();
        let mut ask = |members: &[Member]| {
            asked.extend(members.iter().map(|member| member.id));
            answer.clone()
        };
        adopt_beside(&adoption, &mut ask, &mut |_| {})?;
        Ok(asked)
    }

    fn conversion(&self) -> Conversion {
        Conversion {
            data_dir: self.root.clone(),
            wal_dir: self.wal_dir.clone(),
            output_dir: self.folder.path().join("output"),
            backend: None,
            raft_log: None,
        }
    }

    fn open_log(&self) -> Opened {
        open_log(&self.wal_dir.clone().unwrap_or_else(|| wal_folder(&self.root)))
    }

    fn published(&self) -> Result<Arc<Published>, Error> {
        let stopped = Stopped::find(&Parts::compiled_in(), &self.root, self.wal_dir.as_deref())?;
        machine::published(&stopped.chosen.engine.open_for_tools(&stopped.engine)?)
            .map(|published| Arc::new(published.closed()))
    }

    /// Checks that the log has the original term, vote and entries after this index.
    fn check_log(&self, opened: &Opened, after: usize) {
        assert_eq!(opened.hard_state, self.hard_state);
        assert_eq!(opened.marker.position.term, self.entries[after - 1].term);
        assert_eq!(entries_of(opened), self.entries[after..]);
    }

    /// Checks the directory that the usual one becomes on the way back.
    fn check_is_etcds(&self) {
        assert_eq!(Owner::of(&self.root), Ok(Owner::Etcd));
        assert_eq!(former_files(&self.root), Ok(Vec::new()));
        assert!(!self.root.join("member").join(LEAVING).exists());
        self.check_log(&self.open_log(), 8);
        assert_eq!(hash_kv(&snap_folder(&self.root).join(DB), 0).unwrap().revision, 3);
    }
}

fn open_log(folder: &Path) -> Opened {
    let (_, wal) = Parts::compiled_in().logs.choose(Some(WAL)).unwrap();
    wal.open(&site(folder)).unwrap()
}

#[test]
fn a_member_keeps_version_vote_and_entries_on_its_way_to_etcdd_and_back() {
    let fixture = Fixture::usual();
    assert_eq!(fixture.adopt(Ok(RUNNING)), Ok(vec![2, 3]));
    assert_eq!(fixture.adopt(Err(Error::DataDir("not asked".to_owned()))), Ok(Vec::new()));
    let check_state = || {
        let published = fixture.published().unwrap();
        let versions = (published.cluster_version, published.open_version());
        assert_eq!((versions, published.level), ((Some(release(5)), Some(release(5))), Level(0)));
        assert_eq!(published.snapshot.revision(), Revision(3));
        let names = published.members.current.values().map(|member| member.name.as_str());
        assert_eq!(names.collect::<Vec<_>>(), ["", "b", ""]);
        check_fit(&fixture.open_log(), &published).unwrap();
    };
    check_state();
    fixture.check_log(&fixture.open_log(), 3);

    let (conversion, parts) = (fixture.conversion(), Parts::compiled_in());
    let copied = conversion.to_etcd(&parts, &mut |_| {}).unwrap();
    fixture.check_log(&open_log(&wal_folder(&conversion.output_dir)), 8);
    let database = Database::open(&snap_folder(&conversion.output_dir).join(DB)).unwrap();
    assert_eq!(database.file().cluster_version(), Ok(Some(release(5))));
    assert_eq!(conversion.to_etcd_in_place(&parts, &mut |_| {}), Ok(Some(copied)));
    fixture.check_is_etcds();
    assert_eq!(conversion.to_etcd_in_place(&parts, &mut |_| {}), Ok(None));

    assert_eq!(fixture.adopt(Ok(RUNNING)), Ok(vec![2, 3]));
    check_state();
}

#[test]
fn the_log_can_change_the_version_and_keeps_a_limited_number_of_entries() {
    let mut stored = vec![Bytes::new(); KEPT_ENTRIES as usize];
    stored.push(version(6));
    let fixture = Fixture::new([&stored, &[version(7)], &[]]);
    fixture.adopt(Ok(RUNNING)).unwrap();
    let published = fixture.published().unwrap();
    assert_eq!([published.cluster_version, published.open_version()], [Some(release(7)); 2]);
    fixture.check_log(&fixture.open_log(), 5);
}

#[test]
fn the_question_names_members_that_only_the_log_has() {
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
        let (kind, data) = (EntryKind::ConfChange, change.encode_to_vec().into());
        entries.push(Entry { kind, term: Term(2), index: Index(index), data });
    }
    assert_eq!(Fixture::of(entries, 3, 4).adopt(Ok(Others::Stopped)), Ok(vec![3, 4]));
    let alone = Fixture::of(state::bootstrap(&[member(1)]), 1, 1);
    assert_eq!(alone.adopt(Err(Error::DataDir("not asked".to_owned()))), Ok(Vec::new()));
}

#[test]
fn what_prevents_running_beside_etcd_leaves_the_directory_to_etcd() {
    let outdated = || Ok(Others::Running { outdated: Some("etcd 3.5.1".to_owned()) });
    let with_auth = |minor| [enable_auth(), vec![version(minor)]].concat();
    let downgrade = plain(|command| *command = state::downgrade_to(Some(release(5))));
    let password = plain(|command| {
        command.auth_user_change_password.get_or_insert_default().password = "secret".repeat(13);
    });
    let key = v2("PUT", "/0/other", "1");
    for (stored, uncommitted, answer, expected) in [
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
        let error = fixture.adopt(answer).unwrap_err().to_string();
        assert!(error.contains(expected), "{error}");
        assert_eq!(Owner::of(&fixture.root), Ok(Owner::Etcd));
        assert!(!fixture.root.join("member").join(CONVERTING).exists());
    }
    Fixture::new([&with_auth(5), &[], &[]]).adopt(Ok(RUNNING)).unwrap();
    Fixture::usual().adopt(outdated()).unwrap();
}

#[test]
fn keys_of_the_v2_api_move_to_etcdd_and_back_with_the_index_of_etcd() {
    let stored = [version(5), v2("PUT", "/1/a", "1"), v2("POST", "/1/q", "2"), put("a")];
    let committed = [v2("DELETE", "/1/a", ""), v2("POST", "/1/q", "3")];
    let fixture = Fixture::new([&stored, &committed, &[v2("PUT", "/1/b", "4")]]);
    fixture.adopt(Ok(RUNNING)).unwrap();
    fixture.check_log(&fixture.open_log(), 3);

    fixture.conversion().to_etcd_in_place(&Parts::compiled_in(), &mut |_| {}).unwrap();
    let position = fixture.open_log().marker.position;
    let (_, store) = snap::read(&snap_folder(&fixture.root), position).unwrap();
    let keys: Vec<&[u8]> = store.nodes.iter().map(v2store::Node::key).collect();
    // Three members and the version come first.
    let expected = ["/q", "/q/00000000000000000006", "/q/00000000000000000008"];
    assert_eq!((keys, store.index), (expected.map(str::as_bytes).to_vec(), 8));
}

#[test]
fn deleted_keys_of_the_v2_api_prevent_nothing() {
    // A conversion stores nothing without nodes. The directories of a deleted user remain.
    for (path, is_used) in [("/1/a", false), ("/2/users/a", true)] {
        let stored = [version(5), v2("PUT", path, "1"), v2("DELETE", path, ""), put("a")];
        let fixture = Fixture::new([&stored, &[], &[]]);
        fixture.adopt(Ok(Others::Stopped)).unwrap();
        assert_eq!(fixture.published().unwrap().v2_summary().is_used, is_used);
        fixture.conversion().to_etcd(&Parts::compiled_in(), &mut |_| {}).unwrap();
    }
}

#[test]
fn a_closed_or_closing_cluster_is_not_converted_in_place() {
    for (others, expected) in [(Others::Stopped, "migrate reopen"), (RUNNING, "not applied yet")] {
        let fixture = Fixture::new([&[version(5)], &[], &[finish(&[1, 2, 3])]]);
        fixture.adopt(Ok(others)).unwrap();
        let converted = fixture.conversion().to_etcd_in_place(&Parts::compiled_in(), &mut |_| {});
        let error = converted.unwrap_err().to_string();
        assert!(error.contains(expected), "{error}");
        assert!(!fixture.root.join("member").join(LEAVING).exists());
        fixture.published().unwrap();
    }
}

#[test]
fn a_member_does_not_stay_open_after_the_entry_that_has_closed_its_cluster() {
    // The members come from the log before etcd 3.6, and from the database afterwards.
    for minor in [5, 6] {
        let fixture = Fixture::new([&[version(minor), finish(&[1, 2, 3]), put("a")], &[], &[]]);
        let error = fixture.adopt(Ok(RUNNING)).unwrap_err().to_string();
        assert!(error.contains("entry 5 ") && error.contains("has closed the cluster"), "{error}");
        assert_eq!(Owner::of(&fixture.root), Ok(Owner::Etcd));

        // All members have refused the first entry, and the database lacks the second one.
        let fixture =
            Fixture::new([&[version(minor), finish(&[1, 2])], &[finish(&[1, 2, 3])], &[]]);
        fixture.adopt(Ok(RUNNING)).unwrap();
        let published = fixture.published().unwrap();
        assert_eq!((published.level, published.open_version()), (Level::MIGRATION, None));
    }
}

#[test]
fn a_conversion_for_etcd_that_cannot_be_examined_counts_as_committed() {
    let fixture = Fixture::usual();
    fixture.adopt(Ok(RUNNING)).unwrap();
    // Permissions would not stop root. A file in the place of the folder causes an error, too.
    fs::write(fixture.root.join("member").join(LEAVING), "").unwrap();
    assert_eq!(Owner::of(&fixture.root), Ok(Owner::Leaving));
}

#[test]
fn a_conversion_for_etcd_continues_after_each_step() {
    let (parts, count) = (Parts::compiled_in(), Handover::actions().len());
    // `None` ends before the commit. The last but one action gives the directory to etcd.
    for done in [None].into_iter().chain((0..count).map(Some)) {
        let fixture = Fixture::usual().with_wal_dir();
        fixture.adopt(Ok(RUNNING)).unwrap();
        let conversion = fixture.conversion();
        let handover = Handover::new(&fixture.root, fixture.wal_dir.as_deref());
        drop(conversion.prepare(&handover, &parts, &mut |_| {}).unwrap());
        if let Some(done) = done {
            handover.commit().unwrap();
            for action in &Handover::actions()[..done] {
                action(&handover).unwrap();
            }
        }
        assert_eq!(fixture.published().is_ok(), done.is_none());
        let is_etcds = Database::open(&snap_folder(&fixture.root).join(DB)).is_ok();
        assert_eq!(is_etcds, done == Some(count - 1));
        if done.is_some() && !is_etcds {
            let other = Conversion { wal_dir: None, ..conversion.clone() };
            let error = other.to_etcd_in_place(&parts, &mut |_| {}).unwrap_err().to_string();
            assert!(error.contains("again with --wal-dir="), "{error}");
        }
        let converted = conversion.to_etcd_in_place(&parts, &mut |_| {}).unwrap();
        assert_eq!(converted.is_some(), done.is_none());
        fixture.check_is_etcds();
    }
}

#[test]
fn the_rest_of_a_conversion_for_etcd_does_not_outlast_the_next_conversion() {
    let fixture = Fixture::usual();
    fixture.adopt(Ok(RUNNING)).unwrap();
    let handover = Handover::new(&fixture.root, None);
    drop(fixture.conversion().prepare(&handover, &Parts::compiled_in(), &mut |_| {}).unwrap());
    handover.commit().unwrap();
    let [placing @ .., _tidy] = Handover::actions();
    for action in placing {
        action(&handover).unwrap();
    }
    fixture.adopt(Ok(RUNNING)).unwrap();
    fixture.published().unwrap();
}

#[test]
fn a_restore_loads_a_sound_file_and_leaves_nothing_of_a_damaged_one() {
    let large = plain(|command| {
        let put = command.put.get_or_insert_default();
        (put.key, put.value) = ("key".into(), vec![b'v'; 10_000].into());
    });
    let fixture = Fixture::new([&vec![large; 100], &[], &[]]);
    let content = fs::read(snap_folder(&fixture.root).join(DB)).unwrap();
    let mut hasher = bolt::digest::Hasher::new();
    hasher.update(&content);
    let sound = [&content[..], &hasher.finish()[..]].concat();
    let parent = fixture.folder.path().join("new");
    let restore = super::Restore {
        snapshot: fixture.folder.path().join("snapshot"),
        data_dir: parent.join("nested/data"),
        wal_dir: None,
        name: "a".to_owned(),
        peer_urls: "http://127.0.0.1:1".to_owned(),
        cluster: "a=http://127.0.0.1:1".to_owned(),
        token: String::new(),
        skips_hash_check: false,
        bump: 0,
    };
    let run = |file: &[u8]| {
        fs::write(&restore.snapshot, file).unwrap();
        restore.run(&Parts::compiled_in().choose(None, None).unwrap(), &mut |_| {})
    };
    // Only the digest finds a changed value. An erased page also ends the loading.
    let middle = sound.len() / 2;
    let value = middle + sound[middle..].windows(8).position(|it| it == b"vvvvvvvv").unwrap();
    for erased in [value..value + 1, middle..middle + (64 << 10)] {
        let mut damaged = sound.clone();
        damaged[erased].fill(0);
        let error = run(&damaged).unwrap_err().to_string();
        assert!(error.contains("expected sha256") && !parent.exists(), "{error}");
    }
    let error = run(&content).unwrap_err().to_string();
    assert!(error.contains("snapshot missing hash") && !parent.exists(), "{error}");
    run(&sound).unwrap();
}
