//! Tests for inspecting and creating a data directory, and for replacing its engine in a repair.

use std::path::Path;
use std::{fs, io};

use super::parts_file::rename_no_replace;
use super::{DataDir, DataLocation, sync_directory};
use crate::{ChosenStores, Error, Parts};

fn default_stores() -> ChosenStores {
    Parts::compiled_in().choose(Some("wal"), Some("lsm")).expect("wal and lsm are compiled in")
}

fn inspect_with(root: &Path, stores: &ChosenStores) -> Result<DataDir, Error> {
    let data = DataDir::at(&DataLocation { root, wal_dir: None, skips_syncs: false }, stores);
    data.inspect(stores).map(|_| data)
}

fn inspect(root: &Path) -> Result<DataDir, String> {
    inspect_with(root, &default_stores()).map_err(|error| error.to_string())
}

/// Returns whether the directory has an engine, and whether it has a log.
fn has_engine_and_log(data: &DataDir) -> (bool, bool) {
    let contents = data.inspect(&default_stores()).expect("etcdd owns the directory");
    (contents.has_engine, contents.has_log)
}

#[test]
fn inspect_creates_nothing_and_create_makes_the_directory() {
    let temporary = tempfile::tempdir().expect("a temporary directory");
    let dir = temporary.path().join("a/b");
    let data = inspect(&dir).expect("the directory is empty");
    assert_eq!((has_engine_and_log(&data), &data.log), ((false, false), &dir.join("member/wal")));
    assert!(!temporary.path().join("a").exists(), "inspect must not create directories");
    data.create(&default_stores()).expect("create succeeds");
    assert!(dir.join("member").is_dir());
    // An engine exists as soon as its directory does, but a log only once it has a segment.
    fs::create_dir_all(&data.engine).expect("mkdir succeeds");
    fs::create_dir_all(&data.log).expect("mkdir succeeds");
    assert_eq!(has_engine_and_log(&data), (true, false));
    fs::write(data.log.join("0000000000000000-0000000000000000.wal"), "")
        .expect("the write succeeds");
    assert_eq!(has_engine_and_log(&data), (true, true));
}

#[test]
fn an_etcd_directory_is_rejected_and_not_modified() {
    let temporary = tempfile::tempdir().expect("a temporary directory");
    let dir = temporary.path();
    fs::create_dir_all(dir.join("member/snap")).expect("mkdir succeeds");
    fs::create_dir_all(dir.join("member/wal")).expect("mkdir succeeds");
    let error = inspect(dir).expect_err("etcd owns the directory");
    assert!(error.contains("contains the data of a genuine etcd"), "{error}");
    assert_eq!(fs::read_dir(dir.join("member")).expect("the path exists").count(), 2);
    fs::create_dir(dir.join("proxy")).expect("mkdir succeeds");
    let error = inspect(dir).expect_err("both member and proxy exist");
    assert_eq!(error, "invalid datadir; both member and proxy directories exist");
}

#[test]
fn missing_support_for_hard_links_and_directory_fsync_is_tolerated() {
    let temporary = tempfile::tempdir().expect("a temporary directory");
    let temporary_file = temporary.path().join("making");
    let path = temporary.path().join("named");
    // Linux returns `EPERM` or `EOPNOTSUPP` if the file system has no hard links.
    for errno in [1, 95] {
        let unsupported_link = |_: &Path, _: &Path| Err(io::Error::from_raw_os_error(errno));
        fs::write(&temporary_file, "new").expect("the write succeeds");
        rename_no_replace(&temporary_file, &path, unsupported_link).expect("the name is free");
        assert!(!temporary_file.exists());
        fs::write(&temporary_file, "newer").expect("the write succeeds");
        let error = rename_no_replace(&temporary_file, &path, unsupported_link)
            .expect_err("the name is taken");
        assert_eq!(error.kind(), io::ErrorKind::AlreadyExists);
        assert_eq!(fs::read_to_string(&path).expect("the path exists"), "new");
        fs::remove_file(&path).expect("the file is removed");
    }
    // Linux returns `EINVAL` if the file system cannot sync directories.
    sync_directory(Path::new("/proc")).expect("the error is ignored");
    sync_directory(&path).expect_err("the path does not exist");
}

#[test]
fn a_log_without_its_engine_is_detected() {
    let temporary = tempfile::tempdir().expect("a temporary directory");
    let log = temporary.path().join("member/wal");
    fs::create_dir_all(&log).expect("mkdir succeeds");
    fs::write(log.join("0000000000000000-0000000000000000.wal"), "").expect("the write succeeds");
    fs::create_dir(temporary.path().join("member/spool")).expect("mkdir succeeds");
    assert_eq!(
        has_engine_and_log(&inspect(temporary.path()).expect("etcdd owns the directory")),
        (false, true)
    );
}

#[test]
fn a_directory_opens_only_with_the_components_that_wrote_it() {
    let temporary = tempfile::tempdir().expect("a temporary directory");
    let mut stores = default_stores();
    let inspect = |stores: &ChosenStores| inspect_with(temporary.path(), stores);
    let data = inspect(&stores).expect("the directory is empty");
    data.create(&stores).expect("create succeeds");
    let parts_file = temporary.path().join("member/parts");
    let text = fs::read_to_string(&parts_file).expect("the parts file exists");
    assert_eq!(text, "etcdd data directory 1\nraft-log=wal\nbackend=lsm\n");
    inspect(&stores)
        .expect("etcdd owns the directory")
        .create(&stores)
        .expect("a second create succeeds");
    let rejection = |stores: &ChosenStores| match inspect(stores) {
        Err(Error::DataDir(text)) => text,
        other => panic!("{other:?}"),
    };
    stores.names.engine = "other".to_owned();
    let text = rejection(&stores);
    assert!(
        text.ends_with(
            "was written with --raft-log=wal --backend=lsm, and cannot be read with \
             --raft-log=wal --backend=other"
        ),
        "{text}"
    );
    // A damaged `parts` file is rejected, even with the components that wrote the directory.
    stores.names.engine = "lsm".to_owned();
    for damaged in ["", "etcdd data directory 2\nraft-log=wal\nbackend=lsm\n"] {
        fs::write(&parts_file, damaged).expect("the write succeeds");
        assert!(rejection(&stores).contains("does not say which parts wrote the directory"));
    }
    // A directory without a `parts` file is assumed to be written by `wal` and `lsm`.
    fs::remove_file(&parts_file).expect("the file is removed");
    fs::create_dir(temporary.path().join("member/lsm")).expect("mkdir succeeds");
    inspect(&stores).expect("etcdd owns the directory");
    stores.names.log = "other".to_owned();
    rejection(&stores);
}

#[test]
fn a_damaged_parts_file_is_rewritten_only_for_the_components_that_are_there() {
    let temporary = tempfile::tempdir().expect("a directory");
    let stores = default_stores();
    let data = inspect(temporary.path()).expect("the directory is empty");
    data.create(&stores).expect("create succeeds");
    let is_repaired = |content: &[u8]| {
        fs::write(data.member.join("parts"), content).expect("the write succeeds");
        data.repair_parts_file(&stores).expect("the directory is writable")
    };
    assert!(!is_repaired(b""), "there is neither a log nor an engine");
    for directory in [&data.log, &data.engine, &data.member.join("redb")] {
        fs::create_dir(directory).expect("mkdir succeeds");
    }
    fs::write(data.log.join("0.wal"), "").expect("the write succeeds");
    for damaged in [&b""[..], b"\xff", b"etcdd data directory 1\nraft-log=wal\nbackend=lsl\n"] {
        assert!(is_repaired(damaged));
        inspect(temporary.path()).expect("the file is valid again");
    }
    for valid in [
        "etcdd data directory 1\nraft-log=wal\nbackend=lsm\n",
        "etcdd data directory 1\nraft-log=wal\nbackend=redb\n",
        "etcdd data directory 2\nraft-log=wal\nbackend=lsm\n",
        "etcdd data directory, not finished\n",
    ] {
        assert!(!is_repaired(valid.as_bytes()), "{valid}");
    }
}

#[test]
fn an_interrupted_repair_loses_neither_engine() {
    let temporary = tempfile::tempdir().expect("a temporary directory");
    let data = inspect(temporary.path()).expect("the directory is empty");
    for content in [data.engine.join("old"), data.repair_copy_dir().join("new")] {
        fs::create_dir_all(content).expect("mkdir succeeds");
    }
    data.install_repair_copy(|| Err(Error::DataDir("a crash".to_owned())))
        .expect_err("the installation is interrupted");
    data.clean_up_repair().expect("cleanup after the failure succeeds");
    data.install_repair_copy(|| Ok(())).expect("the copy is still there");
    data.clean_up_repair().expect("cleanup after the repair succeeds");
    assert!(data.engine.join("new").exists() && data.member.join("repair/former/old").exists());
}
