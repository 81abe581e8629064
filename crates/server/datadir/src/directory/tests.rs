use std::path::Path;
use std::{fs, io};

use super::note::name;
use super::{DataDir, DataLocation, sync_directory};
use crate::{ChosenStores, Error, Parts};

fn usual() -> ChosenStores {
    Parts::compiled_in().choose(Some("wal"), Some("lsm")).expect("the parts are available")
}

fn look_with(root: &Path, chosen: &ChosenStores) -> Result<DataDir, Error> {
    let data = DataDir::at(&DataLocation { root, wal_dir: None, skips_syncs: false }, chosen);
    data.inspect(chosen).map(|_| data)
}

fn inspect(root: &Path) -> Result<DataDir, String> {
    look_with(root, &usual()).map_err(|error| error.to_string())
}

/// Whether the directory has an engine, and whether it has a log.
fn stores(data: &DataDir) -> (bool, bool) {
    let contents = data.inspect(&usual()).expect("it is ours");
    (contents.has_engine, contents.has_log)
}

#[test]
fn a_new_directory_is_made() {
    let temporary = tempfile::tempdir().expect("a temporary directory");
    let dir = temporary.path().join("a/b");
    let data = inspect(&dir).expect("the directory is empty");
    assert_eq!((stores(&data), &data.log), ((false, false), &dir.join("member/wal")));
    assert!(!temporary.path().join("a").exists(), "it was only looked at");
    data.make(&usual()).expect("it can be made");
    assert!(dir.join("member").is_dir());
    // The directories of the engine and the log show that the member has been started.
    fs::create_dir_all(&data.engine).expect("it can be created");
    fs::create_dir_all(&data.log).expect("it can be created");
    assert_eq!(stores(&data), (true, false));
    fs::write(data.log.join("0000000000000000-0000000000000000.wal"), "")
        .expect("it can be written");
    assert_eq!(stores(&data), (true, true));
}

#[test]
fn a_foreign_directory_is_refused_and_not_changed() {
    let temporary = tempfile::tempdir().expect("a temporary directory");
    let dir = temporary.path();
    fs::create_dir_all(dir.join("member/snap")).expect("it can be created");
    fs::create_dir_all(dir.join("member/wal")).expect("it can be created");
    let error = inspect(dir).expect_err("the data is a genuine etcd's");
    assert!(error.contains("contains the data of a genuine etcd"), "{error}");
    assert_eq!(fs::read_dir(dir.join("member")).expect("it is there").count(), 2);
    fs::create_dir(dir.join("proxy")).expect("it can be created");
    let error = inspect(dir).expect_err("there are two directories");
    assert_eq!(error, "invalid datadir; both member and proxy directories exist");
}

#[test]
fn a_file_system_may_lack_links_and_syncs_of_directories() {
    let temporary = tempfile::tempdir().expect("a temporary directory");
    let (making, path) = (temporary.path().join("making"), temporary.path().join("named"));
    // Linux answers `EPERM` or `EOPNOTSUPP` if the file system has no links.
    for errno in [1, 95] {
        let lacking = |_: &Path, _: &Path| Err(io::Error::from_raw_os_error(errno));
        fs::write(&making, "new").expect("it can be written");
        name(&making, &path, lacking).expect("the name is free");
        assert!(!making.exists());
        fs::write(&making, "newer").expect("it can be written");
        let taken = name(&making, &path, lacking).expect_err("the name is taken");
        assert_eq!(taken.kind(), io::ErrorKind::AlreadyExists);
        assert_eq!(fs::read_to_string(&path).expect("it is there"), "new");
        fs::remove_file(&path).expect("it can be removed");
    }
    // Linux answers `EINVAL` if the file system cannot sync directories.
    sync_directory(Path::new("/proc")).expect("the error is ignored");
    sync_directory(&path).expect_err("it is not there");
}

#[test]
fn a_log_without_its_engine_is_noticed() {
    let temporary = tempfile::tempdir().expect("a temporary directory");
    let log = temporary.path().join("member/wal");
    fs::create_dir_all(&log).expect("it can be created");
    fs::write(log.join("0000000000000000-0000000000000000.wal"), "").expect("it can be written");
    fs::create_dir(temporary.path().join("member/spool")).expect("it can be created");
    assert_eq!(stores(&inspect(temporary.path()).expect("it is ours")), (false, true));
}

#[test]
fn a_directory_remembers_what_wrote_it() {
    let temporary = tempfile::tempdir().expect("a temporary directory");
    let mut chosen = usual();
    let inspect = |chosen: &ChosenStores| look_with(temporary.path(), chosen);
    let data = inspect(&chosen).expect("it is empty");
    data.make(&chosen).expect("it can be made");
    let note = temporary.path().join("member/parts");
    let text = fs::read_to_string(&note).expect("there is a note");
    assert_eq!(text, "etcdd data directory 1\nraft-log=wal\nbackend=lsm\n");
    inspect(&chosen).expect("it is ours").make(&chosen).expect("it is made");
    let refused = |chosen: &ChosenStores| match inspect(chosen) {
        Err(Error::DataDir(text)) => text,
        other => panic!("{other:?}"),
    };
    chosen.names.engine = "other".to_owned();
    let text = refused(&chosen);
    assert!(
        text.ends_with(
            "was written with --raft-log=wal --backend=lsm, and cannot be read with \
             --raft-log=wal --backend=other"
        ),
        "{text}"
    );
    // No part opens a directory with a damaged note, not even the parts that wrote it.
    chosen.names.engine = "lsm".to_owned();
    for damaged in ["", "etcdd data directory 2\nraft-log=wal\nbackend=lsm\n"] {
        fs::write(&note, damaged).expect("it can be written");
        assert!(refused(&chosen).contains("does not say which parts wrote the directory"));
    }
    // A directory without a note was written by `wal` and `lsm`.
    fs::remove_file(&note).expect("it can be removed");
    fs::create_dir(temporary.path().join("member/lsm")).expect("it can be created");
    inspect(&chosen).expect("it is ours");
    chosen.names.log = "other".to_owned();
    refused(&chosen);
}

#[test]
fn an_interrupted_repair_loses_neither_engine() {
    let temporary = tempfile::tempdir().expect("a temporary directory");
    let data = inspect(temporary.path()).expect("the directory is empty");
    for content in [data.engine.join("old"), data.copy().join("new")] {
        fs::create_dir_all(content).expect("it can be created");
    }
    data.adopt_copy(|| Err(Error::DataDir("a crash".to_owned()))).expect_err("it is interrupted");
    data.end_repair().expect("a failed retry ends");
    data.adopt_copy(|| Ok(())).expect("the copy is still there");
    data.end_repair().expect("the repair ends");
    assert!(data.engine.join("new").exists() && data.member.join("repair/former/old").exists());
}
