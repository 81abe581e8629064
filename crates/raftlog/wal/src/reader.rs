//! Reads entries from the WAL, concurrently with the writer.

use bytes::Bytes;
use raftlog::{LogReader, ReadError};
use units::{Entry, Index, Position, injected_bug};

use crate::contents::{EntryLocation, ReadSpan, SharedContents};
use crate::record::{self, RecordType, WalFrame};

/// The minimum read size, so that small entries do not need a system call each.
const READ_BYTES_MIN: usize = 64 << 10;

/// Reads entries from segments and from memory. It holds the lock only while it plans a read, not
/// while it reads files. A segment that is removed in the meantime stays readable because the
/// planned [`ReadSpan`] keeps the file open.
pub(crate) struct WalReader {
    contents: SharedContents,
}

impl WalReader {
    pub(crate) fn new(contents: SharedContents) -> Self {
        Self { contents }
    }
}

impl LogReader for WalReader {
    fn read(&self, first: Index, last: Index, bytes_max: usize) -> Result<Vec<Entry>, ReadError> {
        assert!(first <= last, "invalid range: {first} to {last}");
        let (spans, in_memory) = self.contents.lock().plan_read(first, last, bytes_max)?;
        let mut collector = EntryCollector { entries: Vec::new(), bytes: 0, bytes_max };
        for span in spans {
            if !collector.read_span(&span)? {
                return Ok(collector.entries);
            }
        }
        for entry in in_memory {
            if !collector.try_push(entry) {
                break;
            }
        }
        Ok(collector.entries)
    }

    fn bounds(&self) -> (Index, Index) {
        let contents = self.contents.lock();
        (contents.first(), contents.last().index)
    }
}

/// The entries read so far, and the size limit on their data.
struct EntryCollector {
    entries: Vec<Entry>,
    bytes: usize,
    bytes_max: usize,
}

impl EntryCollector {
    /// Reads the entries of a span. Returns `false` once the limit is reached.
    fn read_span(&mut self, span: &ReadSpan) -> Result<bool, ReadError> {
        let mut rest = &span.entries[..];
        while let Some((first, _)) = rest.first() {
            // Read whole entries: as many as probably fit into the limit, but at least one.
            let begin = first.offset();
            let budget = self.bytes_max.saturating_sub(self.bytes).max(READ_BYTES_MIN) as u64;
            let ends = rest[1..].iter().map(|(location, _)| location.offset()).chain([span.end]);
            let count = ends.take_while(|end| end - begin <= budget).count().max(1);
            let (chunk, remaining) = rest.split_at(count);
            let end = remaining.first().map_or(span.end, |(location, _)| location.offset());
            let length = usize::try_from(end - begin).expect("a segment fits into memory");
            let image = span.segment.read(begin, length)?;
            for (location, position) in chunk {
                let at = usize::try_from(location.offset() - begin).expect("the entry was read");
                let Some(entry) = decode_entry(&image, at, *location, *position) else {
                    let offset = usize::try_from(location.offset()).expect("a segment fits");
                    let Position { term, index } = position;
                    let reason = format!("entry {index} of term {term} cannot be read back");
                    return Err(span.segment.corruption_fault(offset, reason).into());
                };
                if !self.try_push(entry) {
                    return Ok(false);
                }
            }
            rest = remaining;
        }
        Ok(true)
    }

    /// Adds an entry if it is the first or fits within the size limit. Returns whether it was
    /// added.
    fn try_push(&mut self, entry: Entry) -> bool {
        let bytes = self.bytes.saturating_add(entry.data.len());
        let fits = self.entries.is_empty() || bytes <= self.bytes_max;
        if fits {
            self.bytes = bytes;
            self.entries.push(entry);
        }
        fits
    }
}

/// Decodes the entry at offset `at`. Returns `None` if its checksum, index or term is not the
/// expected one.
fn decode_entry(
    image: &Bytes,
    at: usize,
    location: EntryLocation,
    position: Position,
) -> Option<Entry> {
    let frame = WalFrame::parse(image, at).ok()?;
    let is_checksum_valid =
        frame.is_chained_to(location.checksum()) || injected_bug!(UncheckedRead);
    if frame.kind != RecordType::Entry || !is_checksum_valid {
        return None;
    }
    let entry = record::entry(&frame.data)?;
    (record::position(&entry) == position).then_some(entry)
}
