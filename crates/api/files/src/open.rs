//! Opens a source, and puts its services together.

use std::path::Path;
use std::sync::Arc;

use datadir::{Parts, StateCopy};
use services::Services;

use crate::error::{Error, from_datadir_error};
use crate::scratch::ScratchDir;
use crate::store::ReadOnlyStore;

/// Opens a snapshot file, with or without its SHA-256, or etcd's `member/snap/db`. This blocks
/// until all of its data is checked and loaded.
///
/// # Errors
///
/// The file is missing, damaged or in use, or the temporary directory has no room for its data.
pub fn snapshot(file: &Path) -> Result<Services, Error> {
    open(file, |components, scratch| StateCopy::of_snapshot(components, file, scratch))
}

/// Opens the data directory of a stopped member. This blocks until it is copied.
///
/// All entries of the log count, because the commit index on the disk lags. So the data can include
/// a last write that the cluster has not acknowledged.
///
/// # Errors
///
/// A member uses the directory, it has no data or is damaged, its log is missing or older than its
/// engine, its parts are not compiled in, or the temporary directory has no room for a copy.
pub fn directory(root: &Path) -> Result<Services, Error> {
    open(root, |components, scratch| StateCopy::of_directory(components, root, None, scratch))
}

/// Like [`directory`], for a member that ran with `--wal-dir`.
///
/// # Errors
///
/// As [`directory`].
pub fn directory_with_log(root: &Path, wal_dir: &Path) -> Result<Services, Error> {
    open(root, |components, scratch| {
        StateCopy::of_directory(components, root, Some(wal_dir), scratch)
    })
}

/// Checks that a member of an open cluster can use the snapshot of etcd that `save` writes to the
/// temporary file that it is given. This blocks until all data is loaded.
///
/// # Errors
///
/// The outer error is that of `save`. The inner one is as for [`snapshot`], or says why a member
/// would refuse the data.
pub fn check_beside_etcd<E>(
    save: impl FnOnce(&Path) -> Result<(), E>,
) -> Result<Result<(), Error>, E> {
    with_temporary_snapshot(save, |file, scratch| {
        StateCopy::for_mixed_cluster(&Parts::compiled_in(), file, &scratch.data_path())
            .map(drop)
            .map_err(from_datadir_error)
    })
}

/// Opens the snapshot that `save` writes to the temporary file that it is given. That file is
/// removed like a copy, so an interruption leaves no decrypted backup behind.
///
/// # Errors
///
/// The outer error is that of `save`. The inner one is as for [`snapshot`].
pub fn temporary_snapshot<E>(
    save: impl FnOnce(&Path) -> Result<(), E>,
) -> Result<Result<Services, Error>, E> {
    with_temporary_snapshot(save, |file, _| snapshot(file))
}

/// Whether a member that is restored from a snapshot file has this `HashKV`.
///
/// # Errors
///
/// As [`snapshot`].
pub fn has_hash(file: &Path, hash: u32) -> Result<bool, Error> {
    let scratch = ScratchDir::create(&std::env::temp_dir()).map_err(Error::Scratch)?;
    StateCopy::has_hash(&Parts::compiled_in(), file, &scratch.data_path(), hash)
        .map_err(from_datadir_error)
}

fn with_temporary_snapshot<T, E>(
    save: impl FnOnce(&Path) -> Result<(), E>,
    read: impl FnOnce(&Path, &ScratchDir) -> Result<T, Error>,
) -> Result<Result<T, Error>, E> {
    let scratch = match ScratchDir::create(&std::env::temp_dir()) {
        Ok(scratch) => scratch,
        Err(error) => return Ok(Err(Error::Scratch(error))),
    };
    let file = scratch.data_path().with_file_name("snapshot.db");
    save(&file)?;
    Ok(read(&file, &scratch))
}

fn open(
    source: &Path,
    copy: impl FnOnce(&Parts, &Path) -> Result<StateCopy, datadir::Error>,
) -> Result<Services, Error> {
    let scratch = ScratchDir::create(&std::env::temp_dir()).map_err(Error::Scratch)?;
    let copy = copy(&Parts::compiled_in(), &scratch.data_path()).map_err(from_datadir_error)?;
    let store = Arc::new(ReadOnlyStore::new(source, copy, scratch));
    let mut services = Services::of(Arc::clone(&store));
    services.history = store;
    Ok(services)
}
