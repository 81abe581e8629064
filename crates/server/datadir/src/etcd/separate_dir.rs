//! Finds data that an early etcdd release (commit 93cde8e) converted from etcd into a separate
//! directory, instead of in place.
//!
//! That release left etcd's files in `DIR`, and wrote its own to `DIR.etcdd` or `DIR/etcdd`. In
//! that separate directory, the file `member/origin` contains a fingerprint of the etcd database
//! that was converted.

use std::fs::{self, File};
use std::io::Read;
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use xxhash_rust::xxh3::xxh3_128;

use super::{DB, snap_dir};
use crate::Error;
use crate::directory::{DirOwner, io_error};
use crate::target::TargetDir;

/// The name of the separate directory inside `DIR`, or the extension appended to `DIR`.
const NAME: &str = "etcdd";

/// The file in the separate directory's `member` that holds the fingerprint.
pub(super) const FINGERPRINT_FILE: &str = "origin";

/// The length of the database prefix that is hashed. It covers both bbolt meta pages at any page
/// size, and etcd rewrites those at every start.
const FINGERPRINT_BYTES: u64 = 128 << 10;

/// Returns the separate directory that holds the data of the member with this `--data-dir`, if
/// there is one. Fails if etcd's directory has changed since the conversion.
pub(crate) fn find(root: &Path) -> Result<Option<PathBuf>, Error> {
    let owner = DirOwner::of(root)?;
    let Some(separate) = locate(root)?.filter(|_| owner != DirOwner::ConvertingFromEtcd) else {
        return Ok(None);
    };
    let db = snap_dir(root).join(DB);
    let origin = origin(&separate);
    let is_unchanged = owner == DirOwner::Etcd && db.exists() && has_fingerprint(&db, &origin)?;
    // Also compare modification times: restoring the same snapshot again gives the same
    // fingerprint.
    if is_unchanged && modified(&db)? <= modified(&origin)? {
        return Ok(Some(separate));
    }
    // Only the operator knows which data to keep, and the wrong choice would lose writes.
    let root = root.display();
    let new = separate.display();
    let remedy = if is_unchanged {
        format!("run touch {}", origin.display())
    } else {
        format!("use --data-dir={new} without --wal-dir")
    };
    Err(Error::DataDir(format!(
        "etcd's data in {root} was changed or removed after it was converted to {new}: to continue \
         with the converted data, {remedy}; otherwise remove {new}"
    )))
}

/// Checks that a separate directory is used with its own log. `--wal-dir` may still point to etcd's
/// log, which has the same IDs but lacks all entries since the conversion.
pub(crate) fn check_log(member: &Path, own_log: &Path, chosen_log: &Path) -> Result<(), Error> {
    let is_different =
        own_log.canonicalize().is_ok_and(|own_log| chosen_log.canonicalize().ok() != Some(own_log));
    if !is_different || !member.join(FINGERPRINT_FILE).exists() {
        return Ok(());
    }
    Err(Error::DataDir(format!(
        "the raft log of this member is in {}, not in {}: leave out --wal-dir, or move the log",
        own_log.display(),
        chosen_log.display()
    )))
}

/// Returns the separate directory, if a finished one exists. Does not check the content of `root`.
pub(super) fn locate(root: &Path) -> Result<Option<PathBuf>, Error> {
    let inside = root.join(NAME);
    let sibling_dir = sibling(root);
    match (is_converted(&inside)?, is_converted(&sibling_dir)?) {
        (false, false) => Ok(None),
        (true, false) => Ok(Some(inside)),
        (false, true) => Ok(Some(sibling_dir)),
        (true, true) => Err(Error::DataDir(format!(
            "both {} and {} were converted from etcd's data: remove the one that is not wanted",
            inside.display(),
            sibling_dir.display()
        ))),
    }
}

/// Returns whether `new` is the output of a finished conversion. An unreadable directory is an
/// error, because converting again would lose the writes stored in it.
fn is_converted(new: &Path) -> Result<bool, Error> {
    let has_origin = || origin(new).try_exists().map_err(|error| io_error("stat", new, &error));
    Ok(new.is_dir() && has_origin()? && !TargetDir::is_available(new)?)
}

fn modified(path: &Path) -> Result<SystemTime, Error> {
    let time = fs::metadata(path).and_then(|metadata| metadata.modified());
    time.map_err(|error| io_error("stat", path, &error))
}

fn has_fingerprint(db: &Path, origin: &Path) -> Result<bool, Error> {
    let recorded =
        fs::read_to_string(origin).map_err(|error| io_error("reading", origin, &error))?;
    let mut head = Vec::new();
    let read = File::open(db).and_then(|db| db.take(FINGERPRINT_BYTES).read_to_end(&mut head));
    read.map_err(|error| io_error("reading", db, &error))?;
    Ok(recorded == format!("{:032x}\n", xxh3_128(&head)))
}

fn origin(separate: &Path) -> PathBuf {
    separate.join("member").join(FINGERPRINT_FILE)
}

/// Returns the path `DIR.etcdd`. Resolves `root` first, because it may be a symlink or end in `.`.
fn sibling(root: &Path) -> PathBuf {
    root.canonicalize().unwrap_or_else(|_| root.to_owned()).with_added_extension(NAME)
}
