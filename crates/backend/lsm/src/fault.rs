//! Converts `lsm-tree` errors into [`Fault`], the error type for disk and data failures, and
//! identifies the corrupt file.

use std::fmt::Display;
use std::fs;
use std::io::{self, Read};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::Path;

use backend::Fault;
use lsm_tree::Error;
use xxhash_rust::xxh3::Xxh3Default;

use crate::file::SstFile;

/// The read buffer size for computing a file's checksum.
const CHUNK_BYTES: usize = 256 << 10;

pub(crate) fn io(operation: &str, path: &Path, error: &io::Error) -> Fault {
    home::Fault::io(operation, path, error).into()
}

pub(crate) fn corrupt(file: &Path, reason: impl Display) -> Fault {
    home::Fault::corrupt(file, reason).into()
}

/// Describes an `lsm-tree` error, worded to follow "FILE is damaged:".
pub(crate) fn describe(error: &Error) -> String {
    match error {
        Error::ChecksumMismatch { .. } => "its checksum is wrong".to_string(),
        Error::Decompress(_) => "a block in it cannot be decompressed".to_string(),
        Error::InvalidHeader(header) => format!("a header in it cannot be read ({header})"),
        Error::InvalidTag((kind, tag)) => format!("it contains {tag}, which is not a valid {kind}"),
        Error::InvalidTrailer => "the end of a block in it cannot be read".to_string(),
        Error::InvalidVersion(version) => format!("its format {version} is unknown"),
        Error::Io(error) => error.to_string(),
        Error::Unrecoverable => "it cannot be read, or files of it are missing".to_string(),
        Error::Utf8(error) => format!("a name in it cannot be read: {error}"),
        other => other.to_string(),
    }
}

/// Converts an `lsm-tree` error into a fault. For corruption, it verifies the checksums of `files`
/// to find the corrupt one. That may read all of them, which is acceptable because the member stops
/// afterwards.
pub(crate) fn from_tree_error(
    operation: &str,
    directory: &Path,
    files: &[SstFile],
    error: &Error,
) -> Fault {
    // A truncated or missing file is corruption, although `lsm-tree` reports it as an I/O error.
    if let Error::Io(error) = error
        && error.kind() != io::ErrorKind::UnexpectedEof
        && (error.kind() != io::ErrorKind::NotFound || files.iter().all(|file| file.path.exists()))
    {
        return io(operation, directory, error);
    }
    let damaged = files.iter().find(|file| {
        let checksum = file_checksum(&file.path);
        checksum.is_none_or(|checksum| checksum != file.checksum().into_u128())
    });
    corrupt(damaged.map_or(directory, |file| &**file.path), describe(error))
}

/// The message of a panic in `lsm-tree`, which panics on some kinds of damaged files.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub(crate) struct TreePanic(String);

/// Runs `run`, and returns the panic message as an error if it panics. `lsm-tree` can panic on
/// corrupt files.
pub(crate) fn catch_panic<T>(run: impl FnOnce() -> T) -> Result<T, TreePanic> {
    catch_unwind(AssertUnwindSafe(run)).map_err(|panic| {
        let text = panic.downcast_ref::<String>().cloned();
        let text = text.or_else(|| panic.downcast_ref::<&str>().map(ToString::to_string));
        TreePanic(text.unwrap_or_else(|| "the tree panicked".to_string()))
    })
}

/// Computes a file's checksum as `lsm-tree` does. Returns `None` if the file cannot be read.
pub(crate) fn file_checksum(path: &Path) -> Option<u128> {
    let mut file = fs::File::open(path).ok()?;
    let mut hasher = Xxh3Default::new();
    let mut chunk = vec![0; CHUNK_BYTES];
    loop {
        match file.read(&mut chunk).ok()? {
            0 => return Some(hasher.digest128()),
            read => hasher.update(&chunk[..read]),
        }
    }
}
