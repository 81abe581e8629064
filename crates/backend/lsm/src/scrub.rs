//! Verifies the SST files against the checksums in the manifest, one chunk at a time.
//!
//! A scrub of a large store takes hours, so it holds no file between two steps. Otherwise it would
//! keep obsolete files on disk.

use std::fs::File;
use std::io::{self, Read, Seek, SeekFrom};
use std::path::Path;

use backend::Fault;
use lsm_tree::TableId;
use xxhash_rust::xxh3::Xxh3Default;

use crate::fault;
use crate::file::SstFile;

/// The bytes read in one step. A read of this size hardly delays the Raft log's syncs.
const STEP_BYTES: u64 = 256 << 10;

/// The position of a scrub. It visits the files by descending ID, so that it ends even if new files
/// appear faster than it reads.
#[derive(Default)]
pub(crate) struct FileScrub {
    /// The ID of the latest file that the scrub has started to read.
    last_id: Option<TableId>,
    /// The progress in that file, unless it is finished.
    partial: Option<PartialChecksum>,
}

struct PartialChecksum {
    expected: u128,
    offset: u64,
    hasher: Box<Xxh3Default>,
}

impl FileScrub {
    /// Executes [`Backend::scrub_files`](backend::Backend::scrub_files) on the current files.
    pub(crate) fn step(&mut self, runs: &[Vec<SstFile>]) -> Result<u64, Fault> {
        let Some((file, mut partial)) = self.resume(runs).or_else(|| self.next_file(runs)) else {
            self.last_id = None;
            return Ok(0);
        };
        self.last_id = Some(file.id());
        let chunk = read_chunk(&file.path, partial.offset)
            .map_err(|error| home::Fault::reading(&file.path, &error))?;
        let bytes = chunk.len() as u64;
        partial.hasher.update(&chunk);
        partial.offset += bytes;
        if bytes == STEP_BYTES {
            self.partial = Some(partial);
        } else if partial.hasher.digest128() != partial.expected {
            return Err(fault::corrupt(&file.path, "its checksum is wrong"));
        }
        // An empty last chunk does not end the scrub.
        Ok(bytes.max(1))
    }

    /// Returns the partly read file, unless a merge or a snapshot has removed it.
    fn resume<'a>(&mut self, runs: &'a [Vec<SstFile>]) -> Option<(&'a SstFile, PartialChecksum)> {
        let partial = self.partial.take()?;
        let file = runs.iter().flatten().find(|file| Some(file.id()) == self.last_id)?;
        (file.checksum().into_u128() == partial.expected).then_some((file, partial))
    }

    fn next_file<'a>(&self, runs: &'a [Vec<SstFile>]) -> Option<(&'a SstFile, PartialChecksum)> {
        let is_unread = |file: &&SstFile| self.last_id.is_none_or(|last_id| file.id() < last_id);
        let file = runs.iter().flatten().filter(is_unread).max_by_key(|file| file.id())?;
        let expected = file.checksum().into_u128();
        Some((file, PartialChecksum { expected, offset: 0, hasher: Box::default() }))
    }
}

fn read_chunk(path: &Path, offset: u64) -> io::Result<Vec<u8>> {
    let mut file = File::open(path)?;
    let mut chunk = Vec::new();
    file.seek(SeekFrom::Start(offset))?;
    file.take(STEP_BYTES).read_to_end(&mut chunk)?;
    Ok(chunk)
}
