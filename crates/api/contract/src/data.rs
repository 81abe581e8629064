//! A buffer for response bytes that can consist of several chunks.

use std::io::IoSlice;
use std::vec;

use bytes::{Buf, Bytes};

use crate::connection::Unsent;

/// Bytes to be sent, in one or more chunks. Each chunk is freed as soon as it has been sent.
///
/// Invariant: the first chunk is empty only if no bytes remain.
#[derive(Debug, Default)]
pub struct Data {
    first: Bytes,
    /// The chunks after the first. Boxed, because most responses have a single chunk, and are moved
    /// several times.
    rest: Option<Box<RemainingChunks>>,
    /// Counts the bytes toward the connection's budget until this is dropped. Most responses are
    /// too small to be counted.
    unsent: Option<Box<Unsent>>,
}

#[derive(Debug)]
struct RemainingChunks {
    chunks: vec::IntoIter<Bytes>,
    bytes: usize,
}

impl From<Bytes> for Data {
    fn from(first: Bytes) -> Self {
        Self { first, rest: None, unsent: None }
    }
}

impl From<Vec<Bytes>> for Data {
    fn from(mut chunks: Vec<Bytes>) -> Self {
        chunks.retain(|chunk| !chunk.is_empty());
        let mut chunks = chunks.into_iter();
        let first = chunks.next().unwrap_or_default();
        let bytes = chunks.as_slice().iter().map(Bytes::len).sum();
        let rest = (bytes > 0).then(|| Box::new(RemainingChunks { chunks, bytes }));
        Self { first, rest, unsent: None }
    }
}

impl Data {
    /// Attaches the guard that counts these bytes as unsent. It is dropped together with the data.
    pub fn count(&mut self, unsent: Option<Unsent>) {
        self.unsent = unsent.map(Box::new);
    }

    /// Splits off at most `bytes_max` bytes from the front, without copying. The [`Unsent`] guard
    /// stays with the last bytes.
    #[must_use]
    pub fn take_front(&mut self, mut bytes_max: usize) -> Self {
        if self.remaining() <= bytes_max {
            return std::mem::take(self);
        }
        let mut chunks = Vec::new();
        while bytes_max > 0 {
            let chunk = self.first.slice(..bytes_max.min(self.first.len()));
            bytes_max -= chunk.len();
            self.advance(chunk.len());
            chunks.push(chunk);
        }
        chunks.into()
    }
}

impl Buf for Data {
    fn remaining(&self) -> usize {
        self.first.len() + self.rest.as_ref().map_or(0, |rest| rest.bytes)
    }

    fn chunk(&self) -> &[u8] {
        &self.first
    }

    fn chunks_vectored<'a>(&'a self, slices: &mut [IoSlice<'a>]) -> usize {
        let rest_chunks = self.rest.as_ref().map_or(&[][..], |rest| rest.chunks.as_slice());
        let chunks =
            std::iter::once(&self.first).filter(|first| !first.is_empty()).chain(rest_chunks);
        let mut filled = 0;
        for (slice, chunk) in slices.iter_mut().zip(chunks) {
            *slice = IoSlice::new(chunk);
            filled += 1;
        }
        filled
    }

    fn advance(&mut self, mut bytes: usize) {
        // Also move to the next chunk if `bytes` consumes the first one exactly, because the first
        // chunk may be empty only at the end.
        while bytes >= self.first.len()
            && let Some(rest) = &mut self.rest
        {
            bytes -= self.first.len();
            self.first = rest.chunks.next().expect("`rest` is `Some` only while a chunk remains");
            rest.bytes -= self.first.len();
            if rest.bytes == 0 {
                self.rest = None;
            }
        }
        self.first.advance(bytes);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const CHUNKS: [&[u8]; 6] = [b"", b"one", b"", b"t", b"hree and four", b""];

    fn data() -> Data {
        CHUNKS.iter().map(|chunk| Bytes::from_static(chunk)).collect::<Vec<Bytes>>().into()
    }

    fn vectored_bytes(data: &Data, slices_max: usize) -> Vec<u8> {
        let mut slices = vec![IoSlice::new(&[]); slices_max];
        let filled = data.chunks_vectored(&mut slices);
        slices[..filled].iter().flat_map(|slice| slice.to_vec()).collect()
    }

    #[test]
    fn chunks_read_as_one_contiguous_buffer() {
        let whole = CHUNKS.concat();
        for first_advance in 0..=whole.len() {
            for second_advance in 0..=whole.len() - first_advance {
                let mut data = data();
                for (offset, step) in [(0, first_advance), (first_advance, second_advance)] {
                    assert_eq!(data.remaining(), whole.len() - offset);
                    assert_eq!(data.has_remaining(), offset < whole.len());
                    assert_eq!(data.chunk().is_empty(), !data.has_remaining());
                    assert!(whole[offset..].starts_with(data.chunk()));
                    assert_eq!(vectored_bytes(&data, 8), whole[offset..]);
                    assert_eq!(vectored_bytes(&data, 1), data.chunk());
                    data.advance(step);
                }
                assert_eq!(
                    data.copy_to_bytes(data.remaining()),
                    whole[first_advance + second_advance..]
                );
            }
        }
    }

    #[test]
    fn take_front_works_with_any_size() {
        for size in 1..20 {
            let mut data = data();
            for expected in CHUNKS.concat().chunks(size) {
                assert_eq!(vectored_bytes(&data.take_front(size), 8), expected);
            }
            assert!(!data.has_remaining());
        }
    }

    #[test]
    fn empty_data_has_no_bytes() {
        for data in [Data::default(), Bytes::new().into(), Vec::new().into()] {
            assert_eq!(
                (data.remaining(), data.chunk().len(), vectored_bytes(&data, 8).len()),
                (0, 0, 0)
            );
        }
    }

    #[test]
    fn chunks_are_freed_once_consumed() {
        let chunks = [Bytes::from(vec![1; 10]), Bytes::from(vec![2; 10])];
        let mut data = Data::from(chunks.to_vec());
        assert!(!chunks[0].is_unique());
        data.advance(10);
        assert!(chunks[0].is_unique() && !chunks[1].is_unique());
    }
}
