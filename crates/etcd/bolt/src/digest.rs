//! The SHA-256 digest that etcd appends to the database in a snapshot file.

use std::{
    fmt,
    fs::File,
    io::{self, BufReader, Read, Write},
    path::Path,
};

use aws_lc_rs::digest::{Context, SHA256};

use crate::{
    error::{Error, ReadProblem},
    pages::open_file,
};

/// The length of a digest in bytes.
pub const BYTES: usize = 32;

/// A database's length is always a multiple of this, so etcd detects a trailing digest from the
/// remainder of the file length.
const SECTOR_BYTES: u64 = 512;
/// The read buffer size: small enough for the CPU cache, and large enough to need few system calls.
const READ_BYTES: usize = 128 << 10;

/// Computes the SHA-256 of a stream of bytes.
#[derive(Clone)]
pub struct Hasher(Context);

/// The result of comparing a file with the digest at its end.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DigestCheck {
    /// The file is intact.
    Matches,
    /// The file has no digest. It is truncated, or was copied from a data directory.
    Missing,
    /// The file is damaged.
    Differs {
        /// The digest at the end of the file.
        stored: [u8; BYTES],
        /// The digest computed from the rest of the file.
        computed: [u8; BYTES],
    },
}

/// Returns whether a snapshot file with this length ends with a digest.
pub fn is_present(length: u64) -> bool {
    length % SECTOR_BYTES == BYTES as u64
}

/// Reads a whole file, and compares it with its digest.
pub fn verify(path: &Path) -> Result<DigestCheck, Error> {
    let result =
        open_file(path).and_then(|(file, length)| compare(file, length).map_err(ReadProblem::Io));
    result.map_err(|problem| Error::new(path, problem))
}

impl Hasher {
    /// Creates a hasher with no input.
    pub fn new() -> Self {
        Self(Context::new(&SHA256))
    }

    /// Adds the next bytes.
    pub fn update(&mut self, bytes: &[u8]) {
        self.0.update(bytes);
    }

    /// Returns the digest of all bytes.
    pub fn finish(self) -> [u8; BYTES] {
        self.0.finish().as_ref().try_into().expect("a SHA-256 digest must have 32 bytes")
    }
}

impl Default for Hasher {
    fn default() -> Self {
        Self::new()
    }
}

impl fmt::Debug for Hasher {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Hasher").finish_non_exhaustive()
    }
}

impl Write for Hasher {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.update(bytes);
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

fn compare(file: File, length: u64) -> io::Result<DigestCheck> {
    if !is_present(length) {
        return Ok(DigestCheck::Missing);
    }
    let mut hasher = Hasher::new();
    let database = (&file).take(length - BYTES as u64);
    io::copy(&mut BufReader::with_capacity(READ_BYTES, database), &mut hasher)?;
    let mut stored = [0; BYTES];
    (&file).read_exact(&mut stored)?;
    let computed = hasher.finish();
    Ok(if stored == computed {
        DigestCheck::Matches
    } else {
        DigestCheck::Differs { stored, computed }
    })
}
