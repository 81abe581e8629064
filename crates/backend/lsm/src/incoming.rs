//! Receives an [image](crate::image) and builds a new LSM tree from it. The SST files arrive first,
//! followed by the changes that were only in the sender's memtables. Each chunk is validated,
//! because it comes from outside this process.

use std::io::{self, Write};
use std::sync::Arc;
use std::{fs, mem};

use backend::{Fault, KEY_BYTES_MAX, Table};
use bytes::{Buf, Bytes};
use lsm_tree::Checksum;
use xxhash_rust::xxh3::Xxh3Default;

use crate::file::{FileGuard, SstFile, TreeDir};
use crate::image::{CHANGES_TAG, DATA_TAG, FILE_TAG};
use crate::manifest::ManifestEntry;
use crate::merging::MergeContext;
use crate::runs::{FileSummary, build_runs};
use crate::sst_writer::start_writeback;
use crate::tree::LsmTree;
use crate::{fault, redo};

/// The maximum number of sorted runs (sequences of files that do not overlap) in an image. It is
/// twice the number at which the sender's writes stall. The manifest can hold 255 runs.
const RUNS_MAX: usize = 128;

/// Builds a tree from an image.
pub(crate) struct IncomingImage {
    current_file: Option<IncomingFile>,
    files: Vec<SstFile>,
    /// The new tree, which is built once all files have arrived.
    tree: Option<Arc<LsmTree>>,
    tables: &'static [Table],
    merge_context: MergeContext,
    dir: Arc<TreeDir>,
}

/// An SST file that is partly received.
struct IncomingFile {
    handle: fs::File,
    guard: FileGuard,
    entry: ManifestEntry,
    length: u64,
    written: u64,
    checksum: Box<Xxh3Default>,
}

impl IncomingImage {
    /// Starts an image in the new directory `dir`, which is removed on drop unless the caller calls
    /// `keep` on the finished tree.
    pub(crate) fn new(
        dir: Arc<TreeDir>,
        merge_context: MergeContext,
        tables: &'static [Table],
    ) -> Result<Self, Fault> {
        // Mark the directory for removal.
        dir.content_dir.retire();
        let sst_dir = dir.sst_dir();
        fs::create_dir(&sst_dir).map_err(|error| fault::io("creating", &sst_dir, &error))?;
        Ok(Self { current_file: None, files: Vec::new(), tree: None, tables, merge_context, dir })
    }

    pub(crate) fn write(&mut self, mut chunk: Bytes) -> Result<(), Fault> {
        match (chunk.try_get_u8(), self.current_file.take()) {
            (Ok(FILE_TAG), None) if self.tree.is_none() => self.start_file(chunk),
            (Ok(DATA_TAG), Some(file)) => self.append(file, &chunk),
            (Ok(CHANGES_TAG), None) => self.apply_changes(chunk),
            _ => Err(corrupt_image("a chunk is of an unexpected kind, or out of order")),
        }
    }

    /// Makes the tree durable, and returns it.
    pub(crate) fn finish(&mut self) -> Result<Arc<LsmTree>, Fault> {
        if self.current_file.is_some() {
            return Err(corrupt_image("its last file is incomplete"));
        }
        let tree = self.ensure_tree()?;
        tree.flush().map(|()| tree)
    }

    fn start_file(&mut self, mut chunk: Bytes) -> Result<(), Fault> {
        if chunk.len() != 3 * size_of::<u64>() + size_of::<u128>() {
            return Err(corrupt_image("the header of a file is malformed"));
        }
        let id = chunk.get_u64_le();
        let checksum = Checksum::from_raw(chunk.get_u128_le());
        let entry =
            ManifestEntry { id, checksum, base_seqno: chunk.get_u64_le(), created_ns: None };
        // An SST file embeds its ID, so it must keep the ID that it had on the sender.
        let guard = self.dir.new_file_with_id(id);
        let handle = fs::File::create_new(guard.path());
        let handle = handle.map_err(|error| match error.kind() {
            io::ErrorKind::AlreadyExists => corrupt_image("two of its files have the same ID"),
            _ => fault::io("creating", &guard.path(), &error),
        })?;
        let length = chunk.get_u64_le();
        let checksum = Box::default();
        self.current_file =
            Some(IncomingFile { handle, guard, entry, length, written: 0, checksum });
        Ok(())
    }

    fn append(&mut self, mut file: IncomingFile, data: &[u8]) -> Result<(), Fault> {
        let to_fault = |error: io::Error| fault::io("writing", &file.guard.path(), &error);
        file.handle.write_all(data).map_err(to_fault)?;
        start_writeback(&file.handle, file.written);
        file.checksum.update(data);
        file.written += data.len() as u64;
        if file.written < file.length {
            self.current_file = Some(file);
            return Ok(());
        }
        let ManifestEntry { id, checksum, base_seqno, .. } = file.entry;
        if file.checksum.digest128() != checksum.into_u128() {
            return Err(corrupt_image(&format!(
                "the sender's file {id} does not match its checksum"
            )));
        }
        file.handle.sync_all().map_err(to_fault)?;
        let file = file.guard.open(checksum, base_seqno)?;
        if ![file.first_key(), file.last_key()].iter().all(|key| self.is_known_table(key.first())) {
            return Err(corrupt_image("a file belongs to an unknown table"));
        }
        self.files.push(file);
        Ok(())
    }

    fn apply_changes(&mut self, mut chunk: Bytes) -> Result<(), Fault> {
        let changes = redo::next_record(&mut chunk, &mut 0).and_then(redo::decode);
        let changes = changes.ok_or_else(|| corrupt_image("its changes are malformed"))?;
        if !changes.iter().all(|change| {
            self.is_known_table(Some(&change.0.id)) && change.1.len() <= KEY_BYTES_MAX
        }) {
            return Err(corrupt_image("a change has an unknown table, or too long a key"));
        }
        let tree = self.ensure_tree()?;
        tree.insert(changes);
        if tree.active_bytes() >= self.merge_context.file_bytes {
            tree.flush()?;
        }
        check_run_count(&tree.state().runs)
    }

    /// Returns the tree. The first call builds it from the files received so far.
    fn ensure_tree(&mut self) -> Result<Arc<LsmTree>, Fault> {
        if let Some(tree) = &self.tree {
            return Ok(Arc::clone(tree));
        }
        let runs = build_runs(mem::take(&mut self.files));
        check_run_count(&runs)?;
        home::sync_directory(&self.dir.sst_dir())?;
        let tree = LsmTree::from_runs(Arc::clone(&self.dir), runs, self.merge_context.clone())?;
        Ok(Arc::clone(self.tree.insert(Arc::new(tree))))
    }

    fn is_known_table(&self, id: Option<&u8>) -> bool {
        self.tables.iter().any(|table| Some(&table.id) == id)
    }
}

fn check_run_count(runs: &[Vec<SstFile>]) -> Result<(), Fault> {
    if runs.len() > RUNS_MAX { Err(corrupt_image("too many of its files overlap")) } else { Ok(()) }
}

fn corrupt_image(reason: &str) -> Fault {
    Fault::Corrupt { file: "the received image".into(), what: reason.into() }
}
