//! A checksum over all records of a database. `sled`'s own checksums are not enough: after a power
//! failure, it can combine old and new pages that are each valid on their own.

use std::path::Path;

use home::Fault;
use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

/// The key that stores the checksum. It sorts before all record keys of the storage engine and the
/// Raft log, so their scans skip it.
pub(crate) const KEY: &[u8] = b"checksum";

/// The sum of the hashes of all records. An update needs only the old and the new value of a key.
#[derive(Clone, Copy)]
pub(crate) struct RecordsChecksum {
    sum: u64,
    /// The key of the record that counts the batches.
    counter_key: &'static [u8],
    /// The hash of that record. Releases up to 0.1.3 update the record but not the checksum, so a
    /// mismatch shows that the stored checksum is out of date.
    counter_hash: u64,
}

impl RecordsChecksum {
    /// Returns the checksum of an empty database.
    pub(crate) fn new(counter_key: &'static [u8]) -> Self {
        Self { sum: 0, counter_key, counter_hash: 0 }
    }

    pub(crate) fn update(&mut self, key: &[u8], old: Option<&[u8]>, new: Option<&[u8]>) {
        let hash = |value: &[u8]| xxh3_64_with_seed(value, xxh3_64(key));
        let old = old.map_or(0, hash);
        let new = new.map_or(0, hash);
        self.sum = self.sum.wrapping_sub(old).wrapping_add(new);
        if key == self.counter_key {
            self.counter_hash = new;
        }
    }

    pub(crate) fn encode(&self) -> Vec<u8> {
        [self.counter_hash, self.sum].map(u64::to_be_bytes).concat()
    }

    /// Compares this checksum with the stored one. Skips the check if an older release has written
    /// to the database since the checksum was stored.
    pub(crate) fn check(&self, directory: &Path, stored: &[u8]) -> Result<(), Fault> {
        if stored.starts_with(&self.counter_hash.to_be_bytes()) && stored != self.encode() {
            return Err(Fault::corrupt(directory, "its records do not match their checksum"));
        }
        Ok(())
    }
}
