//! Tests for the data directory of a member that uses a journal instead of Raft, and for restoring
//! a snapshot into a journal.

use std::fs;
use std::path::PathBuf;
use std::sync::Arc;

use backend::{Backend, Fault};
use journal::{Journal, Memory};
use proto::etcdserverpb::alarm_request::AlarmAction;
use proto::etcdserverpb::{AlarmRequest, AlarmType};
use raftlog::Opened;
use state::Command;
use tempfile::TempDir;
use units::{ClusterId, Entry, EntryKind, HardState, Index, NodeId, Position, Term, Time};

use super::JournalMemberData;
use crate::etcd::{JournalRestore, SnapshotSave, defragment, status};
use crate::{ChosenStores, Conversion, DataDir, DataLocation, Error, Parts, StateCopy, machine};

const CLUSTER: ClusterId = ClusterId(7);
const HARD_STATE: HardState = HardState { term: Term(3), vote: Some(NodeId(9)), commit: Index(0) };
const APPLIED: Position = Position { term: Term(3), index: Index(1) };

/// The data directory of a journal member, inside a temporary directory.
struct Fixture {
    temp_dir: TempDir,
    root: PathBuf,
    stores: ChosenStores,
}

impl Fixture {
    fn empty() -> Self {
        let temp_dir = TempDir::new().unwrap();
        let stores = Parts::compiled_in().choose_for_journal(None).unwrap();
        Self { root: temp_dir.path().join("data"), temp_dir, stores }
    }

    /// Creates the directory of a stopped member that has seen a leader and applied a put.
    fn with_data() -> Self {
        let fixture = Self::empty();
        let (backend, mut opened_log) = fixture.open_stores(CLUSTER).unwrap();
        opened_log.log.append(&[], Some(HARD_STATE)).unwrap();
        let mut command = Command::default();
        command.put.get_or_insert_default().key = "a".into();
        let Position { term, index } = APPLIED;
        let data = state::encode(&command);
        let entry = Entry { kind: EntryKind::Normal, term, index, data };
        machine::open(&backend, 0).unwrap().apply(Time::default(), &[entry]).unwrap();
        backend.sync().unwrap();
        fixture
    }

    fn location(&self) -> DataLocation<'_> {
        DataLocation { root: &self.root, wal_dir: None, skips_syncs: false }
    }

    fn data(&self) -> Result<DataDir, Error> {
        self.data_for(&self.stores)
    }

    fn data_for(&self, stores: &ChosenStores) -> Result<DataDir, Error> {
        let data = DataDir::at(&self.location(), stores);
        data.inspect(stores).map(|_| data)
    }

    fn open(&self) -> Result<JournalMemberData, Error> {
        let data = self.data()?;
        data.create(&self.stores)?;
        JournalMemberData::open(&data, || self.stores.engine.open_for_tools(&data.engine))
    }

    /// Opens the engine and the log, as a member of `cluster` does at startup.
    fn open_stores(&self, cluster: ClusterId) -> Result<(Arc<dyn Backend>, Opened), Error> {
        self.open()?.into_stores(cluster)
    }

    /// Saves a snapshot, and returns the settings to restore it into a journal.
    fn save_snapshot(&self) -> JournalRestore {
        let file = self.temp_dir.path().join("snapshot");
        let save = SnapshotSave { data_dir: self.root.clone(), wal_dir: None, file: file.clone() };
        let report = save.run(&Parts::compiled_in(), &mut |_| {}).unwrap();
        assert_eq!(report.revision, 2);
        let scratch = self.temp_dir.path().join("scratch");
        fs::create_dir(&scratch).unwrap();
        JournalRestore { snapshot: file, scratch, skips_hash_check: false, bump: None }
    }
}

fn assert_fails_with<T>(result: Result<T, Error>, expected: &str) {
    let text = result.err().expect(expected).to_string();
    assert!(text.contains(expected), "{text}");
}

#[test]
fn each_start_gets_a_new_id_and_keeps_the_applied_index_and_leader() {
    let fixture = Fixture::with_data();
    let first = fixture.open_stores(CLUSTER).unwrap().1.identity;
    let (_backend, opened_log) = fixture.open_stores(CLUSTER).unwrap();
    assert_ne!(opened_log.identity.node, first.node);
    assert_eq!(opened_log.hard_state, HardState { commit: APPLIED.index, ..HARD_STATE });
    assert_eq!((opened_log.marker.position, opened_log.last), (APPLIED, APPLIED));
    assert_eq!(opened_log.log.reader().bounds(), (Index(2), Index(1)));
    assert_fails_with(fixture.open(), "in use by another process");
}

#[test]
fn a_directory_is_bound_to_its_cluster_only_once_it_has_data() {
    let fixture = Fixture::empty();
    drop(fixture.open_stores(CLUSTER).unwrap());
    assert_eq!(fixture.open().unwrap().cluster(), None);
    drop(fixture.open_stores(ClusterId(8)).unwrap());
    assert_fails_with(Fixture::with_data().open_stores(ClusterId(8)), "belongs to cluster 7");
}

#[test]
fn a_damaged_engine_is_set_aside_and_the_leader_record_is_kept() {
    for is_marked in [false, true] {
        let fixture = Fixture::with_data();
        let data = fixture.data().unwrap();
        let former = data.member.join("repair/former");
        if is_marked {
            data.write_repair_marker(lifecycle::RepairMarker::Damaged, "a read has failed")
                .unwrap();
        }
        let copy = JournalMemberData::open(&data, || {
            if !former.exists() {
                return Err(Fault::Corrupt { file: "a".to_owned(), what: "b".to_owned() });
            }
            fixture.stores.engine.open_for_tools(&data.engine)
        });
        let copy = copy.unwrap();
        assert_eq!((copy.has_state(), copy.cluster()), (false, Some(CLUSTER)));
        assert_eq!(copy.into_stores(CLUSTER).unwrap().1.hard_state, HARD_STATE);
        assert_eq!(data.inspect(&fixture.stores).unwrap().repair_marker, None);
    }
}

#[test]
fn an_engine_is_set_aside_only_for_its_own_members_corrupt_alarm() {
    for is_own_alarm in [false, true] {
        let fixture = Fixture::with_data();
        let (backend, opened_log) = fixture.open_stores(CLUSTER).unwrap();
        let member_id = if is_own_alarm { opened_log.identity.node.0 } else { 0 };
        let action = AlarmAction::Activate.into();
        let alarm = AlarmType::Corrupt.into();
        let alarm = Some(AlarmRequest { action, member_id, alarm });
        let data = state::encode(&Command { alarm, ..Command::default() });
        let entry = Entry { kind: EntryKind::Normal, term: APPLIED.term, index: Index(2), data };
        machine::open(&backend, 0).unwrap().apply(Time::default(), &[entry]).unwrap();
        backend.sync().unwrap();
        drop((backend, opened_log));
        let copy = fixture.open().unwrap();
        assert_eq!((copy.has_state(), copy.was_replaced()), (!is_own_alarm, is_own_alarm));
        assert_eq!(fixture.root.join("member/repair/former").exists(), is_own_alarm);
    }
}

#[test]
fn a_damaged_or_deleted_leader_record_is_rejected() {
    let fixture = Fixture::with_data();
    let path = fixture.root.join("member/witness/reign");
    let intact = fs::read(&path).unwrap();
    for at in 0..intact.len() {
        let mut changed = intact.clone();
        changed[at] ^= 1;
        fs::write(&path, changed).unwrap();
        assert_fails_with(fixture.open(), "is damaged");
    }
    fs::remove_file(&path).unwrap();
    assert_fails_with(fixture.open(), "is missing");
}

#[test]
fn raft_and_journal_members_reject_each_others_directories() {
    let raft = Parts::compiled_in().choose(None, None).unwrap();
    assert_fails_with(Fixture::with_data().data_for(&raft), "needs --consensus=journal");
    let fixture = Fixture::empty();
    fixture.data_for(&raft).unwrap().create(&raft).unwrap();
    assert_fails_with(fixture.data(), "etcdutl snapshot restore --journal");
    let fixture = Fixture::empty();
    fs::create_dir_all(fixture.root.join("member/snap")).unwrap();
    fs::write(fixture.root.join("member/snap/db"), "a database of etcd").unwrap();
    assert_fails_with(fixture.data(), "etcdutl snapshot restore --journal");
}

#[test]
fn tools_read_the_directory_but_do_not_convert_it() {
    let fixture = Fixture::with_data();
    let parts = Parts::compiled_in();
    defragment(&parts, &fixture.root).unwrap();
    assert_eq!(status(&fixture.save_snapshot().snapshot).unwrap().revision, 2);
    let scratch = fixture.temp_dir.path().join("copy");
    let copy = StateCopy::of_directory(&parts, &fixture.root, None, &scratch).unwrap();
    assert_eq!(copy.identity.map(|identity| identity.cluster), Some(CLUSTER));
    let conversion = Conversion {
        data_dir: fixture.root.clone(),
        wal_dir: None,
        output_dir: fixture.temp_dir.path().join("output"),
        backend: None,
        raft_log: None,
    };
    assert_fails_with(conversion.to_etcd(&parts, &mut |_| {}), "cannot be converted");
    assert_fails_with(conversion.run(parts, &mut |_| {}), "cannot be converted");
}

#[test]
fn a_restore_creates_a_memberless_cluster_and_a_second_restore_fails() {
    let fixture = Fixture::with_data();
    let mut journal = Memory::default();
    let restore = JournalRestore { bump: Some(10), ..fixture.save_snapshot() };
    let restored = restore.run(&fixture.stores, &mut journal, &mut |_| {}).unwrap();
    let head = journal.head().unwrap().unwrap();
    assert_eq!((head.cluster, restored.revision), (restored.cluster, 12));
    let checkpoint = head.checkpoint.unwrap();
    let (marker, _) = hosting::checkpoint::read(&mut journal, checkpoint).unwrap();
    assert_eq!((marker.position.index, marker.conf_state.voters), (head.last, Vec::new()));
    assert_eq!(fs::read_dir(&restore.scratch).unwrap().count(), 0);
    // The existing cluster is reported before the missing file.
    fs::remove_file(&restore.snapshot).unwrap();
    assert_fails_with(restore.run(&fixture.stores, &mut journal, &mut |_| {}), "already has");
}

#[test]
fn a_damaged_snapshot_creates_no_cluster_and_leaves_no_files() {
    let fixture = Fixture::with_data();
    let mut journal = Memory::default();
    let restore = fixture.save_snapshot();
    let mut bytes = fs::read(&restore.snapshot).unwrap();
    *bytes.last_mut().unwrap() ^= 1;
    fs::write(&restore.snapshot, bytes).unwrap();
    assert!(restore.run(&fixture.stores, &mut journal, &mut |_| {}).is_err());
    assert_eq!(journal.head(), Ok(None));
    assert_eq!(fs::read_dir(&restore.scratch).unwrap().count(), 0);
}
