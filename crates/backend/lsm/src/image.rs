//! Streams a view as an image, which another LSM engine can install without rewriting each record.
//! The image consists of the view's SST files, byte for byte, followed by the changes that are only
//! in memtables.
//!
//! ```text
//!   file      0 · id u64 · XXH3 of the file u128 · base u64 · length u64
//!   data      1 · the next bytes of that file
//!   changes   2 · a record as in the redo file
//! ```
//!
//! Each line is one kind of chunk, starting with its tag byte. `base` is the offset that is added
//! to the file's sequence numbers, and `redo.rs` defines the record format. Integers are
//! little-endian. Files and changes are ordered from oldest to newest. A file's checksum was
//! computed when the file was written, and both sender and receiver verify it.

use std::io::{self, Read};
use std::sync::Arc;
use std::{fs, vec};

use backend::{Fault, ImageReader};
use bytes::{BufMut, Bytes};
use lsm_tree::SeqNo;
use xxhash_rust::xxh3::Xxh3Default;

use crate::file::SstFile;
use crate::memtable::Memtable;
use crate::runs::FileStats;
use crate::{fault, redo};

/// The image format's name. It must change whenever the chunk format or the file format does.
pub(crate) const FORMAT: &str = "lsm/1";

pub(crate) const FILE_TAG: u8 = 0;
pub(crate) const DATA_TAG: u8 = 1;
pub(crate) const CHANGES_TAG: u8 = 2;

/// A chunk of this size stays in the CPU cache while it is checksummed and sent.
const CHUNK_BYTES: usize = 256 << 10;

/// Reads the image of a view. It releases each file as soon as it has been read.
pub(crate) struct OutgoingImage {
    bytes: u64,
    files: vec::IntoIter<SstFile>,
    /// The file being sent, its unread remainder, and the checksum of the bytes read so far.
    current_file: Option<(SstFile, io::Take<fs::File>, Box<Xxh3Default>)>,
    /// The memtables that remain to be sent, newest first.
    memtables: Vec<Arc<Memtable>>,
    /// The index of the next key version to send from the oldest memtable.
    next_version: usize,
    /// The view sees only sequence numbers below this one. Its files contain no higher ones, so
    /// only the memtables need filtering.
    seqno: SeqNo,
}

impl OutgoingImage {
    pub(crate) fn new(files: Vec<SstFile>, memtables: Vec<Arc<Memtable>>, seqno: SeqNo) -> Self {
        let bytes = FileStats::total(&files).bytes
            + memtables.iter().map(|memtable| memtable.size()).sum::<u64>();
        Self {
            bytes,
            files: files.into_iter(),
            current_file: None,
            memtables,
            next_version: 0,
            seqno,
        }
    }

    fn start_file(&mut self, file: &SstFile) -> io::Result<Bytes> {
        let handle = fs::File::open(&*file.path)?;
        let length = handle.metadata()?.len();
        let entry = file.manifest_entry();
        let mut chunk = vec![FILE_TAG];
        chunk.put_u64_le(entry.id);
        chunk.put_u128_le(entry.checksum.into_u128());
        chunk.put_u64_le(entry.base_seqno);
        chunk.put_u64_le(length);
        self.current_file = Some((file.clone(), handle.take(length), Box::default()));
        Ok(chunk.into())
    }

    fn next_memtable_chunk(&mut self) -> Option<Bytes> {
        loop {
            let mut bytes = 0;
            let versions = self.memtables.last()?.versions_from(self.next_version);
            let versions = Vec::from_iter(versions.take_while(|version| {
                let fits = bytes < CHUNK_BYTES;
                bytes += version.key.len() + version.value.map_or(0, <[u8]>::len);
                fits && version.seqno < self.seqno
            }));
            if !versions.is_empty() {
                self.next_version += versions.len();
                return Some(
                    [&[CHANGES_TAG], &redo::encode(&versions, &mut 0)[..]].concat().into(),
                );
            }
            self.memtables.pop();
            self.next_version = 0;
        }
    }
}

impl ImageReader for OutgoingImage {
    fn bytes(&self) -> u64 {
        self.bytes
    }

    fn next(&mut self) -> Result<Option<Bytes>, Fault> {
        if let Some((file, unread, checksum)) = &mut self.current_file {
            let length = usize::try_from(unread.limit()).unwrap_or(usize::MAX).min(CHUNK_BYTES);
            let mut chunk = vec![DATA_TAG; 1 + length];
            let read = unread.read_exact(&mut chunk[1..]);
            read.map_err(|error| home::Fault::reading(&file.path, &error))?;
            checksum.update(&chunk[1..]);
            if unread.limit() == 0 {
                if checksum.digest128() != file.checksum().into_u128() {
                    return Err(fault::corrupt(&file.path, "its checksum is wrong"));
                }
                self.current_file = None;
            }
            return Ok(Some(chunk.into()));
        }
        let Some(file) = self.files.next() else { return Ok(self.next_memtable_chunk()) };
        Ok(Some(self.start_file(&file).map_err(|error| home::Fault::reading(&file.path, &error))?))
    }
}
