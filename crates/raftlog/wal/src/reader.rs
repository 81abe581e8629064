//! Reads entries concurrently with the owner.

use bytes::Bytes;
use raftlog::{LogReader, ReadError};
use units::{Entry, Index, Position, planted};

use crate::contents::{EntryLocation, Shared, Span};
use crate::record::{self, Frame, RecordType};

/// The least number of bytes read at once, so that small entries do not need a system call each.
const READ_BYTES_MIN: usize = 64 << 10;

/// Reads entries from segments and from memory. It holds the lock only while it plans a read, not
/// while it reads files. A segment that is removed in the meantime stays readable because the plan
/// keeps it open.
pub(crate) struct Reader {
    contents: Shared,
}

impl Reader {
    pub(crate) fn new(contents: Shared) -> Self {
        Self { contents }
    }
}

impl LogReader for Reader {
    fn read(&self, first: Index, last: Index, bytes_max: usize) -> Result<Vec<Entry>, ReadError> {
        assert!(first <= last, "{first} to {last} is no range");
        let (spans, in_memory) = self.contents.lock().plan(first, last, bytes_max)?;
        let mut found = Found { entries: Vec::new(), bytes: 0, bytes_max };
        for span in spans {
            if !found.read(&span)? {
                return Ok(found.entries);
            }
        }
        for entry in in_memory {
            if !found.take(entry) {
                break;
            }
        }
        Ok(found.entries)
    }

    fn bounds(&self) -> (Index, Index) {
        let contents = self.contents.lock();
        (contents.first(), contents.last().index)
    }
}

/// The entries read so far, and the limit on their data.
struct Found {
    entries: Vec<Entry>,
    bytes: usize,
    bytes_max: usize,
}

impl Found {
    /// Reads the entries of a span. Returns `false` once the limit is reached.
    fn read(&mut self, span: &Span) -> Result<bool, ReadError> {
        let mut rest = &span.entries[..];
        while let Some((first, _)) = rest.first() {
            // Read whole entries: as many as probably fit into the limit, but at least one.
            let begin = first.offset();
            let room = self.bytes_max.saturating_sub(self.bytes).max(READ_BYTES_MIN) as u64;
            let ends = rest[1..].iter().map(|(place, _)| place.offset()).chain([span.end]);
            let count = ends.take_while(|end| end - begin <= room).count().max(1);
            let (now, later) = rest.split_at(count);
            let end = later.first().map_or(span.end, |(place, _)| place.offset());
            let length = usize::try_from(end - begin).expect("a segment fits into memory");
            let image = span.segment.read(begin, length)?;
            for (place, position) in now {
                let at = usize::try_from(place.offset() - begin).expect("the entry was read");
                let Some(entry) = entry(&image, at, *place, *position) else {
                    let offset = usize::try_from(place.offset()).expect("a segment fits");
                    let Position { term, index } = position;
                    let what = format!("entry {index} of term {term} cannot be read back");
                    return Err(span.segment.corrupt(offset, what).into());
                };
                if !self.take(entry) {
                    return Ok(false);
                }
            }
            rest = later;
        }
        Ok(true)
    }

    /// Adds an entry if it fits into the limit; the first one always does. Returns whether it was
    /// added.
    fn take(&mut self, entry: Entry) -> bool {
        let bytes = self.bytes.saturating_add(entry.data.len());
        let fits = self.entries.is_empty() || bytes <= self.bytes_max;
        if fits {
            self.bytes = bytes;
            self.entries.push(entry);
        }
        fits
    }
}

/// Decodes the entry at an offset. Returns `None` if it is not the entry that was written there.
fn entry(image: &Bytes, at: usize, place: EntryLocation, position: Position) -> Option<Entry> {
    let frame = Frame::parse(image, at).ok()?;
    let follows = frame.follows(place.checksum()) || planted!(UncheckedRead);
    if frame.kind != RecordType::Entry || !follows {
        return None;
    }
    let entry = record::entry(&frame.data)?;
    (record::position(&entry) == position).then_some(entry)
}
