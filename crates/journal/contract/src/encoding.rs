//! The encoding of a batch of log entries in a journal. A batch is the entries that the leader
//! appends in one write.
//!
//! ```text
//!   for each entry: kind (1 byte), length (4 bytes), data        then: CRC-32C (4 bytes)
//! ```
//!
//! Numbers are little-endian. The implementation stores the batch's term and first index separately
//! from the encoded data. The checksum covers them too, so that it detects a batch that is stored
//! at the wrong position.

use alloc::format;
use alloc::vec::Vec;

use bytes::{Buf, Bytes};
use units::{Entry, EntryKind, Index, Term};

use crate::{Batch, Fault, FaultKind};

/// The size of the kind and length fields before an entry's data.
const PREFIX_BYTES: usize = 5;
/// The size of the checksum after the entries.
const CHECKSUM_BYTES: usize = 4;

/// Encodes the entries of one batch.
///
/// # Panics
///
/// Panics if the entries have a gap or several terms, or if one has 4 GiB of data or more.
#[must_use]
pub fn encode_entries(entries: &[Entry]) -> Vec<u8> {
    for (earlier, later) in entries.iter().zip(entries.iter().skip(1)) {
        assert_eq!((earlier.term, earlier.index.next()), (later.term, later.index));
    }
    let size: usize = entries.iter().map(|entry| PREFIX_BYTES + entry.data.len()).sum();
    let mut data = Vec::with_capacity(size + CHECKSUM_BYTES);
    for entry in entries {
        let length = u32::try_from(entry.data.len()).expect("requests are smaller than 4 GiB");
        data.push(entry.kind as u8);
        data.extend_from_slice(&length.to_le_bytes());
        data.extend_from_slice(&entry.data);
    }
    let checksum = checksum(&data, entries.first().map(|entry| (entry.term, entry.index)));
    data.extend_from_slice(&checksum);
    data
}

/// Decodes the entries of one batch. They share the memory of `data`.
///
/// # Errors
///
/// Returns [`FaultKind::Damaged`] if the data is corrupt, or belongs to another term or index.
pub fn decode_entries(term: Term, first: Index, mut data: Bytes) -> Result<Vec<Entry>, Fault> {
    let damaged_error = |problem: &str| {
        Fault::new(
            FaultKind::Damaged,
            format!("the batch at entry {first} of term {term} {problem}"),
        )
    };
    let size =
        data.len().checked_sub(CHECKSUM_BYTES).ok_or_else(|| damaged_error("is too short"))?;
    let stored_checksum = data.split_off(size);
    if stored_checksum[..] != checksum(&data, (size > 0).then_some((term, first))) {
        return Err(damaged_error("has a wrong checksum"));
    }
    let mut entries = Vec::new();
    let mut index = Some(first);
    while !data.is_empty() {
        let entry = index.and_then(|index| take_entry(term, index, &mut data));
        let entry = entry.ok_or_else(|| damaged_error("has a malformed entry"))?;
        index = entry.index.0.checked_add(1).map(Index);
        entries.push(entry);
    }
    Ok(entries)
}

impl Batch {
    /// Returns the first batch of a term, which has a single empty entry, like the no-op entry of a
    /// new Raft leader.
    #[must_use]
    pub fn opening(term: Term, after: Index) -> Self {
        let entry =
            Entry { kind: EntryKind::Normal, term, index: after.next(), data: Bytes::new() };
        Self { after, commit: Index(0), entries: alloc::vec![entry] }
    }

    /// Returns the journal's last index after this batch is appended.
    #[must_use]
    pub fn last(&self) -> Index {
        self.entries.last().map_or(self.after, |entry| entry.index)
    }

    /// Encodes the entries with [`encode_entries`]. Returns `None` if there are none.
    ///
    /// # Panics
    ///
    /// Panics if the entries do not follow `after` in this term, or if `commit` is above `after`.
    #[must_use]
    pub fn encode(&self, term: Term) -> Option<Vec<u8>> {
        assert!(self.commit <= self.after, "commit {} is after {}", self.commit, self.after);
        let first = self.entries.first()?;
        assert_eq!((first.term, first.index), (term, self.after.next()));
        Some(encode_entries(&self.entries))
    }
}

fn checksum(data: &[u8], position: Option<(Term, Index)>) -> [u8; CHECKSUM_BYTES] {
    let mut sum = crc32c::crc32c(data);
    if let Some((term, first)) = position {
        sum = crc32c::crc32c_append(sum, &term.0.to_le_bytes());
        sum = crc32c::crc32c_append(sum, &first.0.to_le_bytes());
    }
    sum.to_le_bytes()
}

fn take_entry(term: Term, index: Index, data: &mut Bytes) -> Option<Entry> {
    let kind = match data.try_get_u8().ok()? {
        0 => EntryKind::Normal,
        1 => EntryKind::ConfChange,
        2 => EntryKind::ConfChangeV2,
        _ => return None,
    };
    let length = usize::try_from(data.try_get_u32_le().ok()?).ok()?;
    (length <= data.len()).then(|| Entry { kind, term, index, data: data.split_to(length) })
}

#[cfg(test)]
mod tests {
    //! Tests of round trips, format stability and random corruption.

    use fastrand::Rng;

    use super::*;

    const TERM: Term = Term(7);
    const FIRST: Index = Index(40);

    fn random_entries(rng: &mut Rng) -> Vec<Entry> {
        let kinds = [EntryKind::Normal, EntryKind::ConfChange, EntryKind::ConfChangeV2];
        let count = rng.u64(1..6);
        let entry = |offset: u64| Entry {
            kind: kinds[rng.usize(..kinds.len())],
            term: TERM,
            index: Index(FIRST.0 + offset),
            data: (0..rng.usize(..40)).map(|_| rng.u8(..)).collect(),
        };
        (0..count).map(entry).collect()
    }

    fn is_damaged(term: Term, first: Index, data: &[u8]) -> bool {
        decode_entries(term, first, Bytes::copy_from_slice(data))
            .is_err_and(|fault| fault.kind == FaultKind::Damaged)
    }

    #[test]
    fn the_encoding_is_stable() {
        let data = Bytes::from_static(b"ab");
        let entry = Entry { kind: EntryKind::ConfChange, term: TERM, index: FIRST, data };
        let sum = crc32c::crc32c(b"\x01\x02\0\0\0ab\x07\0\0\0\0\0\0\0\x28\0\0\0\0\0\0\0");
        let expected = [b"\x01\x02\0\0\0ab".as_slice(), sum.to_le_bytes().as_slice()].concat();
        assert_eq!(encode_entries(&[entry]), expected);
        assert_eq!(decode_entries(TERM, FIRST, encode_entries(&[]).into()), Ok(Vec::new()));
    }

    #[test]
    fn entries_survive_a_round_trip_and_changes_are_detected() {
        for seed in 0..2_000 {
            let mut rng = Rng::with_seed(seed);
            let entries = random_entries(&mut rng);
            let mut data = encode_entries(&entries);
            assert_eq!(decode_entries(TERM, FIRST, data.clone().into()), Ok(entries), "{seed}");
            assert!(is_damaged(TERM.next(), FIRST, &data), "{seed}");
            assert!(is_damaged(TERM, FIRST.next(), &data), "{seed}");
            let offset = rng.usize(..data.len());
            // Truncating to four bytes can leave four zeros, which are the valid encoding of an
            // empty batch.
            assert!(offset == CHECKSUM_BYTES || is_damaged(TERM, FIRST, &data[..offset]), "{seed}");
            data[offset] ^= rng.u8(1..);
            assert!(is_damaged(TERM, FIRST, &data), "{seed}");
        }
    }

    #[test]
    fn random_data_with_a_valid_checksum_is_rejected_or_canonical() {
        for seed in 0..2_000 {
            let mut rng = Rng::with_seed(seed);
            let mut data = encode_entries(&random_entries(&mut rng));
            data.truncate(rng.usize(1..=data.len() - CHECKSUM_BYTES));
            let offset = rng.usize(..data.len());
            data[offset] = rng.u8(..4);
            let sum = checksum(&data, Some((TERM, FIRST)));
            data.extend_from_slice(&sum);
            match decode_entries(TERM, FIRST, data.clone().into()) {
                Ok(entries) => assert_eq!(encode_entries(&entries), data, "{seed}"),
                Err(fault) => assert_eq!(fault.kind, FaultKind::Damaged, "{seed}"),
            }
        }
    }
}
