//! Errors from reading a bbolt file.

use std::{
    io,
    path::{Path, PathBuf},
};

use crate::format::VERSION;

/// An error from reading a bbolt file. The message names the file, and the page where applicable.
#[derive(Debug, thiserror::Error)]
#[error("{path:?}: {problem}")]
pub struct Error {
    path: PathBuf,
    problem: ReadProblem,
}

/// The cause of an [`Error`].
#[derive(Debug, thiserror::Error)]
pub(crate) enum ReadProblem {
    #[error("{0}")]
    Io(io::Error),
    #[error("not a regular file")]
    NotAFile,
    #[error("the file is empty")]
    Empty,
    #[error("not a bbolt database: page 0 lacks the magic number")]
    NotBbolt,
    #[error(
        "this is the placeholder in a data directory of etcdd, and has no data; to get a \
         snapshot, run: etcdutl snapshot save --data-dir DIRECTORY FILE"
    )]
    /// The file is the text file that an etcdd data directory has where etcd expects its database.
    Placeholder,
    #[error("page 0 has version {0} of bbolt's format; only version {VERSION} is supported")]
    UnsupportedVersion(u32),
    #[error(
        "the file is truncated at page {page}: it has {length} bytes, and needs at least \
         {expected}"
    )]
    Truncated { page: u64, length: u64, expected: u64 },
    #[error("cannot read page {page}: {cause}")]
    Unreadable { page: u64, cause: io::Error },
    #[error("page {page} is damaged: {reason}")]
    Damaged { page: u64, reason: String },
    #[error("not a database of etcd: page {page} contains a nested bucket")]
    NestedBucket { page: u64 },
}

impl Error {
    pub(crate) fn new(path: &Path, problem: ReadProblem) -> Self {
        Self { path: path.to_owned(), problem }
    }
}
