//! Exposes the engine's parsers to the `fuzz` crate: those of the redo file (its small write-ahead
//! log), the manifest, SST files, and the images that members send each other.

use std::fs;
use std::ops::Bound::Unbounded;
use std::path::Path;
use std::sync::Arc;

use backend::{Direction, Fault, Projection, Step, Table, View};
use bytes::Bytes;
use lsm_tree::{Cache, InternalValue, ValueType};

use crate::file::TreeDir;
use crate::incoming::IncomingImage;
use crate::manifest;
use crate::memtable::RecordRef;
use crate::merging::{MergeContext, MergeSpace};
use crate::redo::{decode, encode, next_record};
use crate::sst_writer::SstWriter;

/// A key and its value.
pub type Record = (Vec<u8>, Vec<u8>);

/// The only table that an image may contain.
pub const TABLE: Table = Table { id: 1, name: "fuzzed" };

/// Encodes one change as the payload of a redo record. The first byte of `key` is the table ID.
#[must_use]
pub fn encode_change(key: &[u8], value: Option<&[u8]>) -> Bytes {
    let record = encode(&[RecordRef { key, seqno: 0, value }], &mut 0);
    next_record(&mut record.into(), &mut 0).expect("a new record is valid")
}

/// Decodes the payload of a redo record, and encodes it again. Returns `None` if it is malformed.
#[must_use]
pub fn reencode_changes(input: &[u8]) -> Option<Vec<u8>> {
    let changes = decode(Bytes::copy_from_slice(input))?.into_iter();
    let encoded = changes.flat_map(|(table, key, value)| {
        encode_change(&[&[table.id], &key[..]].concat(), value.as_deref())
    });
    Some(encoded.collect())
}

/// Returns the number of files in a manifest, or `None` if it is malformed.
#[must_use]
pub fn count_manifest_entries(encoded: &[u8]) -> Option<usize> {
    manifest::decode(encoded).map(|(entries, _)| entries.len())
}

/// Returns an SST file of [`TABLE`] with the ID 0. It is written in the empty directory `dir`.
#[must_use]
pub fn write_file(dir: &Path, records: &[Record]) -> Vec<u8> {
    let dir = tree_dir(dir);
    fs::create_dir(dir.sst_dir()).expect("the directory is writable");
    let mut writer = SstWriter::new(&dir, u64::MAX, &[]);
    for (key, value) in records {
        let key = [&[TABLE.id], &key[..]].concat();
        let record = InternalValue::from_components(key, &value[..], 1, ValueType::Value);
        writer.push(record).expect("the directory is writable");
    }
    let files = writer.finish().expect("the directory is writable");
    fs::read(&*files[0].path).expect("the file was just written")
}

/// Builds a tree from the chunks of an image in the empty directory `dir`, and returns its records.
///
/// # Errors
///
/// Fails if the image is rejected, or if a read detects damage.
///
/// # Panics
///
/// Panics if scans in both directions and lookups do not return the same records.
pub fn install_image(dir: &Path, chunks: Vec<Bytes>) -> Result<Vec<Record>, Fault> {
    let space = Arc::new(MergeSpace::new(Box::new(|| u64::MAX)));
    let (stop, throttle) = Default::default();
    let context = MergeContext { stop, space, throttle, file_bytes: u64::MAX };
    let mut image = IncomingImage::new(tree_dir(dir), context, &[TABLE])?;
    chunks.into_iter().try_for_each(|chunk| image.write(chunk))?;
    let view = image.finish()?.view();
    let mut ascending = Vec::new();
    let mut descending = Vec::new();
    let all = (Unbounded, Unbounded);
    let projection = Projection::Records;
    // Unlike `scan`, `scan_once` reads ahead and bypasses the block cache.
    view.scan_once(TABLE, all, Direction::Ascending, projection, &mut push_to(&mut ascending))?;
    view.scan(TABLE, all, Direction::Descending, projection, &mut push_to(&mut descending))?;
    assert!(ascending.iter().eq(descending.iter().rev()), "the two scans differ");
    for (key, value) in &ascending {
        assert_eq!(
            view.get(TABLE, key)?.as_deref(),
            Some(&value[..]),
            "a lookup differs from a scan"
        );
    }
    Ok(ascending)
}

fn push_to(records: &mut Vec<Record>) -> impl FnMut(&[u8], &[u8]) -> Step {
    |key, value| {
        records.push((key.to_vec(), value.to_vec()));
        Step::Next
    }
}

fn tree_dir(dir: &Path) -> Arc<TreeDir> {
    TreeDir::new(
        home::ContentDir::new(dir.to_owned()),
        Arc::new(Cache::with_capacity_bytes(1 << 18)),
    )
}
