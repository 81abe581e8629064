//! Verifies and stores an [image](crate::image).

use std::io::{self, Write};
use std::sync::Arc;
use std::{fs, mem};

use backend::{Fault, KEY_BYTES_MAX, Table};
use bytes::{Buf, Bytes};
use lsm_tree::Checksum;
use xxhash_rust::xxh3::Xxh3Default;

use crate::file::{File, Folder, Name};
use crate::image::{CHANGES, DATA, FILE};
use crate::manifest::Listed;
use crate::merging::Merging;
use crate::output::begin_writeback;
use crate::runs::{Extent, stack};
use crate::tree::Tree;
use crate::{fault, redo};

/// Twice the runs at which a sender's writes wait. The manifest has room for 255.
const RUNS_MAX: usize = 128;

/// Builds a tree from an image.
pub(crate) struct IncomingImage {
    open: Option<IncomingFile>,
    files: Vec<File>,
    /// Exists once all files have arrived.
    tree: Option<Arc<Tree>>,
    tables: &'static [Table],
    merging: Merging,
    folder: Arc<Folder>,
}

struct IncomingFile {
    handle: fs::File,
    name: Name,
    listed: Listed,
    length: u64,
    written: u64,
    checksum: Box<Xxh3Default>,
}

impl IncomingImage {
    /// `folder` is a new directory. It is removed unless the caller keeps the finished tree.
    pub(crate) fn new(
        folder: Arc<Folder>,
        merging: Merging,
        tables: &'static [Table],
    ) -> Result<Self, Fault> {
        folder.place.retire();
        let files = folder.files();
        fs::create_dir(&files).map_err(|error| fault::io("creating", &files, &error))?;
        Ok(Self { open: None, files: Vec::new(), tree: None, tables, merging, folder })
    }

    pub(crate) fn write(&mut self, mut chunk: Bytes) -> Result<(), Fault> {
        match (chunk.try_get_u8(), self.open.take()) {
            (Ok(FILE), None) if self.tree.is_none() => self.begin_file(chunk),
            (Ok(DATA), Some(file)) => self.append(file, &chunk),
            (Ok(CHANGES), None) => self.insert(chunk),
            _ => Err(damaged("a chunk is out of place")),
        }
    }

    /// Returns the tree, which is durable.
    pub(crate) fn finish(&mut self) -> Result<Arc<Tree>, Fault> {
        if self.open.is_some() {
            return Err(damaged("its last file is incomplete"));
        }
        let tree = self.tree()?;
        tree.flush().map(|()| tree)
    }

    fn begin_file(&mut self, mut chunk: Bytes) -> Result<(), Fault> {
        if chunk.len() != 3 * size_of::<u64>() + size_of::<u128>() {
            return Err(damaged("the header of a file is malformed"));
        }
        let (id, checksum) = (chunk.get_u64_le(), Checksum::from_raw(chunk.get_u128_le()));
        let listed = Listed { id, checksum, base: chunk.get_u64_le() };
        // A file contains its own ID, so it keeps the sender's name.
        let name = self.folder.name_with_id(id);
        let handle = fs::File::create_new(name.path());
        let handle = handle.map_err(|error| fault::io("creating", &name.path(), &error))?;
        let (length, checksum) = (chunk.get_u64_le(), Box::default());
        self.open = Some(IncomingFile { handle, name, listed, length, written: 0, checksum });
        Ok(())
    }

    fn append(&mut self, mut file: IncomingFile, data: &[u8]) -> Result<(), Fault> {
        let failed = |error: io::Error| fault::io("writing", &file.name.path(), &error);
        file.handle.write_all(data).map_err(failed)?;
        begin_writeback(&file.handle, file.written);
        file.checksum.update(data);
        file.written += data.len() as u64;
        if file.written < file.length {
            self.open = Some(file);
            return Ok(());
        }
        let Listed { id, checksum, base } = file.listed;
        if file.checksum.digest128() != checksum.into_u128() {
            return Err(damaged(&format!("the sender's file {id} does not match its checksum")));
        }
        file.handle.sync_all().map_err(failed)?;
        let file = file.name.open(checksum, base)?;
        if ![file.first(), file.last()].iter().all(|key| self.is_table(key.first())) {
            return Err(damaged("a file belongs to an unknown table"));
        }
        self.files.push(file);
        Ok(())
    }

    fn insert(&mut self, mut chunk: Bytes) -> Result<(), Fault> {
        let changes = redo::next_record(&mut chunk, &mut 0).and_then(redo::decode);
        let changes = changes.ok_or_else(|| damaged("its changes are malformed"))?;
        if !changes.iter().all(|it| self.is_table(Some(&it.0.id)) && it.1.len() <= KEY_BYTES_MAX) {
            return Err(damaged("a change has an unknown table, or too long a key"));
        }
        let tree = self.tree()?;
        tree.insert(changes);
        if tree.active_bytes() >= self.merging.file_bytes {
            tree.flush()?;
        }
        check_runs(&tree.state().runs)
    }

    fn tree(&mut self) -> Result<Arc<Tree>, Fault> {
        if let Some(tree) = &self.tree {
            return Ok(Arc::clone(tree));
        }
        let runs = stack(mem::take(&mut self.files));
        check_runs(&runs)?;
        home::sync_directory(&self.folder.files())?;
        let tree = Tree::of_runs(Arc::clone(&self.folder), runs, self.merging.clone())?;
        Ok(Arc::clone(self.tree.insert(Arc::new(tree))))
    }

    fn is_table(&self, id: Option<&u8>) -> bool {
        self.tables.iter().any(|table| Some(&table.id) == id)
    }
}

fn check_runs(runs: &[Vec<File>]) -> Result<(), Fault> {
    if runs.len() > RUNS_MAX { Err(damaged("too many of its files overlap")) } else { Ok(()) }
}

fn damaged(what: &str) -> Fault {
    Fault::Corrupt { file: "the received image".into(), what: what.into() }
}
