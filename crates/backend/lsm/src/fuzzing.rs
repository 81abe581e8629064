//! Exposes the codec of the redo file (the engine's small write-ahead log) to the `fuzz` crate.

use bytes::Bytes;

use crate::memtable::RecordRef;
use crate::redo::{decode, encode, next_record};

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
