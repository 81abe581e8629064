//! The redo file: a small write-ahead log that makes a small memtable durable with one append
//! instead of a flush. Only `Backend::sync_incrementally` writes it.
//!
//! ```text
//!   record   length of the changes u32 · XXH3 of the changes u64 · change…
//!   change   table u8 · key length u32 · key · value length + 1, or 0 for a deletion, u32 · value
//! ```
//!
//! Integers are little-endian. Each record holds whole batches. Its checksum is seeded with the
//! previous record's checksum. The first record's seed is the *flush ID*, a number in the manifest
//! that changes with each flush. A flush therefore invalidates all records. So does any manifest
//! update by a release that predates this file, because it drops the flush ID. Recovery stops at
//! the first invalid record; the Raft log still has the rest.

use std::fs::{self, File};
use std::io::{self, Write};
use std::path::Path;

use backend::{Fault, Table};
use bytes::{Buf, BufMut, Bytes};
use xxhash_rust::xxh3::xxh3_64_with_seed;

use crate::fault;
use crate::memtable::{KeyWrite, RecordRef};

const FILE_NAME: &str = "redo";
/// The temporary name of the file while its first record is written.
const TEMP_NAME: &str = "redo-next";

/// A redo file that this process has created. An existing file is never appended to, because it may
/// have a torn tail, or be hard-linked into another member's directory.
pub(crate) struct RedoFile {
    file: File,
    /// The checksum of the last record, which seeds the next one.
    seed: u64,
    /// How many of the memtable's key versions (puts and deletes) the file contains.
    pub(crate) version_count: usize,
}

impl RedoFile {
    /// Atomically and durably replaces the tree's redo file with one that contains
    /// `first_versions`.
    pub(crate) fn create(
        tree_dir: &Path,
        flush_id: u64,
        first_versions: &[RecordRef<'_>],
    ) -> Result<Self, Fault> {
        let temp_path = tree_dir.join(TEMP_NAME);
        let path = tree_dir.join(FILE_NAME);
        let to_fault = |error| fault::io("creating", &path, &error);
        let file = recreate(&temp_path).map_err(to_fault)?;
        let redo_file =
            Self { file, seed: flush_id, version_count: 0 }.append(tree_dir, first_versions)?;
        move_into_place(&temp_path, &path).map_err(to_fault)?;
        home::sync_directory(tree_dir)?;
        Ok(redo_file)
    }

    /// Appends the versions as one record, and syncs it.
    pub(crate) fn append(
        mut self,
        tree_dir: &Path,
        versions: &[RecordRef<'_>],
    ) -> Result<Self, Fault> {
        let record = encode(versions, &mut self.seed);
        let written = self.file.write_all(&record).and_then(|()| self.file.sync_data());
        written.map_err(|error| fault::io("writing", &tree_dir.join(FILE_NAME), &error))?;
        self.version_count += versions.len();
        Ok(self)
    }
}

/// Returns the changes that were logged after the flush with this ID, in order.
pub(crate) fn read(tree_dir: &Path, flush_id: u64) -> Result<Vec<KeyWrite>, Fault> {
    let path = tree_dir.join(FILE_NAME);
    let bytes =
        default_if_missing(fs::read(&path)).map_err(|error| home::Fault::reading(&path, &error))?;
    let mut bytes = Bytes::from(bytes);
    let mut seed = flush_id;
    let mut changes = Vec::new();
    while let Some(record) = next_record(&mut bytes, &mut seed) {
        changes
            .extend(decode(record).ok_or_else(|| fault::corrupt(&path, "a record is malformed"))?);
    }
    Ok(changes)
}

/// Creates an empty redo file if there is none, so that every copy of this directory has one. If
/// such a copy is later restored over the original, its empty file overwrites the newer redo file.
/// The newer records would otherwise still be valid, and be replayed.
pub(crate) fn ensure_exists(tree_dir: &Path) -> Result<(), Fault> {
    use io::ErrorKind::{
        AlreadyExists, PermissionDenied, QuotaExceeded, ReadOnlyFilesystem, StorageFull,
    };

    let path = tree_dir.join(FILE_NAME);
    File::create_new(&path).map(drop).or_else(|error| match error.kind() {
        AlreadyExists => Ok(()),
        // The data must stay readable on a full or read-only disk. Without the file, the worst case
        // is that a member refuses to start from such a restored copy.
        PermissionDenied | QuotaExceeded | ReadOnlyFilesystem | StorageFull => Ok(()),
        _ => Err(fault::io("creating", &path, &error)),
    })
}

/// Empties a redo file that a flush has made obsolete, so that deleted values do not stay on disk.
/// Other hard links to the file keep their content.
pub(crate) fn discard(tree_dir: &Path) -> Result<(), Fault> {
    let temp_path = tree_dir.join(TEMP_NAME);
    let path = tree_dir.join(FILE_NAME);
    let to_fault = |error| fault::io("emptying", &path, &error);
    if default_if_missing(fs::metadata(&path).map(|file| file.len())).map_err(to_fault)? > 0 {
        // A full disk may not even have space for an empty file, so fall back to deleting it.
        let emptied = recreate(&temp_path).and_then(|_| move_into_place(&temp_path, &path));
        emptied.or_else(|_| fs::remove_file(&path)).map_err(to_fault)?;
    }
    Ok(())
}

fn recreate(path: &Path) -> io::Result<File> {
    default_if_missing(fs::remove_file(path)).and_then(|()| File::create_new(path))
}

fn move_into_place(temp_path: &Path, path: &Path) -> io::Result<()> {
    fs::rename(temp_path, path)?;
    // Recreate the temporary file, because a concurrent `cp -r` fails if a name that it has listed
    // disappears. The engine does not need the file, so ignore errors.
    let _ = File::create(temp_path);
    Ok(())
}

/// Encodes the versions as one record, and replaces `seed` with the record's checksum.
pub(crate) fn encode(versions: &[RecordRef<'_>], seed: &mut u64) -> Vec<u8> {
    let length = |bytes: &[u8]| {
        u32::try_from(bytes.len()).expect("a redo record must be smaller than 4 GiB")
    };
    let mut changes = Vec::new();
    for RecordRef { key, value, .. } in versions {
        changes.put_u8(key[0]);
        changes.put_u32_le(length(&key[1..]));
        changes.put_slice(&key[1..]);
        changes.put_u32_le(value.map_or(0, |value| length(value) + 1));
        changes.put_slice(value.unwrap_or_default());
    }
    *seed = xxh3_64_with_seed(&changes, *seed);
    [&length(&changes).to_le_bytes()[..], &seed.to_le_bytes(), &changes].concat()
}

/// Consumes one record and returns its payload, or `None` if it is truncated or has a wrong
/// checksum.
pub(crate) fn next_record(bytes: &mut Bytes, seed: &mut u64) -> Option<Bytes> {
    let length = bytes.try_get_u32_le().ok()?;
    let checksum = bytes.try_get_u64_le().ok()?;
    let record = take_bytes(bytes, length)?;
    *seed = xxh3_64_with_seed(&record, *seed);
    (*seed == checksum).then_some(record)
}

pub(crate) fn decode(mut record: Bytes) -> Option<Vec<KeyWrite>> {
    let mut changes = Vec::new();
    while let Ok(id) = record.try_get_u8() {
        let length = record.try_get_u32_le().ok()?;
        let key = take_bytes(&mut record, length)?;
        let value = match record.try_get_u32_le().ok()?.checked_sub(1) {
            Some(length) => Some(take_bytes(&mut record, length)?),
            None => None,
        };
        changes.push((Table { id, name: FILE_NAME }, key, value));
    }
    Some(changes)
}

fn take_bytes(bytes: &mut Bytes, length: u32) -> Option<Bytes> {
    (length as usize <= bytes.len()).then(|| bytes.split_to(length as usize))
}

fn default_if_missing<T: Default>(result: io::Result<T>) -> io::Result<T> {
    match result {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(T::default()),
        result => result,
    }
}
