//! The reasons why a file cannot be read.

use std::{
    fmt, io,
    path::{Path, PathBuf},
};

use crate::format::VERSION;

/// A file cannot be read. The message names the file, and the page if the problem has one.
#[derive(Debug)]
pub struct Error {
    path: PathBuf,
    problem: Problem,
}

#[derive(Debug)]
pub(crate) enum Problem {
    Io(io::Error),
    NotAFile,
    Empty,
    Foreign,
    Placeholder,
    Version(u32),
    Truncated { page: u64, length: u64, expected: u64 },
    Unreadable { page: u64, cause: io::Error },
    Damaged { page: u64, reason: String },
    Nested { page: u64 },
}

impl Error {
    pub(crate) fn new(path: &Path, problem: Problem) -> Self {
        Self { path: path.to_owned(), problem }
    }
}

impl fmt::Display for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:?}: ", self.path)?;
        match &self.problem {
            Problem::Io(cause) => write!(f, "{cause}"),
            Problem::NotAFile => write!(f, "not a regular file"),
            Problem::Empty => write!(f, "the file is empty"),
            Problem::Foreign => write!(f, "not a bbolt database: page 0 lacks the magic number"),
            Problem::Placeholder => write!(
                f,
                "this is the placeholder in a data directory of etcdd, and has no data; to get a \
                 snapshot, run: etcdutl snapshot save --data-dir DIRECTORY FILE"
            ),
            Problem::Version(version) => write!(
                f,
                "page 0 has version {version} of bbolt's format; \
                 only version {VERSION} is supported"
            ),
            Problem::Truncated { page, length, expected } => write!(
                f,
                "the file is truncated at page {page}: it has {length} bytes, \
                 and needs at least {expected}"
            ),
            Problem::Unreadable { page, cause } => write!(f, "cannot read page {page}: {cause}"),
            Problem::Damaged { page, reason } => write!(f, "page {page} is damaged: {reason}"),
            Problem::Nested { page } => {
                write!(f, "not a database of etcd: page {page} contains a nested bucket")
            }
        }
    }
}

impl std::error::Error for Error {}
