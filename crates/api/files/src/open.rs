//! Opens a snapshot file or data directory, and builds read-only services for it.
//!
//! The data is first loaded into a temporary copy. That uses one of the components (storage engines
//! and Raft logs) in this binary, which [`Parts`] lists.

use std::path::Path;
use std::sync::Arc;

use datadir::{Parts, StateCopy};
use services::Services;

use crate::error::{Error, from_datadir_error};
use crate::scratch::ScratchDir;
use crate::store::ReadOnlyStore;

/// Opens a snapshot file, with or without its SHA-256 trailer, or etcd's `member/snap/db`. Blocks
/// until all data has been verified and loaded.
///
/// # Errors
///
/// Returns an error if the file is missing, corrupt or in use, or if the temporary directory has no
/// space for its data.
pub fn snapshot(file: &Path) -> Result<Services, Error> {
    open(file, |components, scratch| StateCopy::of_snapshot(components, file, scratch))
}

/// Opens the data directory of a stopped member. Blocks until the directory has been copied.
///
/// All entries in the Raft log are applied, because the commit index on disk lags behind. The data
/// can therefore include a final write that the cluster never acknowledged.
///
/// # Errors
///
/// Returns an error if the directory is in use, empty or corrupt, if its Raft log is missing or
/// older than its engine, if its components are not compiled in, or if the temporary directory has
/// no space for a copy.
pub fn directory(data_dir: &Path) -> Result<Services, Error> {
    open(data_dir, |components, scratch| {
        StateCopy::of_directory(components, data_dir, None, scratch)
    })
}

/// Like [`directory`], for a member that ran with `--wal-dir`.
///
/// # Errors
///
/// Fails in the same cases as [`directory`].
pub fn directory_with_log(data_dir: &Path, wal_dir: &Path) -> Result<Services, Error> {
    open(data_dir, |components, scratch| {
        StateCopy::of_directory(components, data_dir, Some(wal_dir), scratch)
    })
}

/// Checks that etcdd could load an etcd snapshot as a member of a mixed cluster, which has both
/// etcd and etcdd members. `save` receives a temporary path, and must write the snapshot there.
/// Blocks until all data has been loaded.
///
/// # Errors
///
/// The outer error comes from `save`. The inner error is the same as for [`snapshot`], or explains
/// why a member would reject the data.
pub fn check_beside_etcd<E>(
    save: impl FnOnce(&Path) -> Result<(), E>,
) -> Result<Result<(), Error>, E> {
    with_temporary_snapshot(save, |file, scratch| {
        StateCopy::for_mixed_cluster(&Parts::compiled_in(), file, &scratch.data_path())
            .map(drop)
            .map_err(from_datadir_error)
    })
}

/// Calls `save` to write a snapshot to a temporary path, and then opens that snapshot. The file is
/// cleaned up like the other temporary copies, so an interruption leaves no decrypted backup
/// behind.
///
/// # Errors
///
/// The outer error comes from `save`. The inner error is the same as for [`snapshot`].
pub fn temporary_snapshot<E>(
    save: impl FnOnce(&Path) -> Result<(), E>,
) -> Result<Result<Services, Error>, E> {
    with_temporary_snapshot(save, |file, _| snapshot(file))
}

/// Returns whether `HashKV` would return `hash` on a member restored from this snapshot file.
///
/// # Errors
///
/// Fails in the same cases as [`snapshot`].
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
    Ok(Services::of(Arc::new(ReadOnlyStore::new(source, copy, scratch))))
}
