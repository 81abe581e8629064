//! Sorted files: opening them, and removing them once they are unused.

use std::collections::HashSet;
use std::fs;
use std::io::ErrorKind;
use std::ops::Deref;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use backend::Fault;
use home::{ContentDir, allocated_bytes, is_damage};
use lsm_tree::{Cache, Checksum, DescriptorTable, Table, TableId, TreeId};
use parking_lot::Mutex;

use crate::fault::{self, catch_damage};
use crate::manifest::Listed;
use crate::runs::{Extent, Size};
use crate::vacated::{Vacated, free};

/// The files that stay open for gets. Others are opened for each block that is not cached.
const OPEN_MAX: usize = 256;

/// The source of numbers that tell the blocks of different trees apart in a cache.
static TREES: AtomicU64 = AtomicU64::new(0);

/// The directory of a tree, and what its files share.
pub(crate) struct Folder {
    pub(crate) tree: TreeId,
    cache: Arc<Cache>,
    descriptors: Arc<DescriptorTable>,
    next: AtomicU64,
    /// The disk space of all complete files.
    files_bytes: AtomicU64,
    vacated: Mutex<Vacated>,
    /// Declared last, so that the directory is removed after all files are closed.
    pub(crate) place: ContentDir,
}

/// A file of records in ascending order. It never changes, and is cheap to clone.
#[derive(Clone)]
pub(crate) struct File(Arc<(Table, Name)>);

/// The name of a file. Dropping it frees the file, unless the manifest lists it.
pub(crate) struct Name {
    pub(crate) id: TableId,
    is_listed: AtomicBool,
    /// Whether an earlier manifest has listed it.
    is_retired: AtomicBool,
    /// The disk space of the file, once it is complete.
    disk_bytes: u64,
    folder: Arc<Folder>,
}

impl Folder {
    pub(crate) fn new(place: ContentDir, cache: Arc<Cache>) -> Arc<Self> {
        let tree = TREES.fetch_add(1, Ordering::Relaxed);
        let descriptors = Arc::new(DescriptorTable::new(OPEN_MAX));
        let vacated = Mutex::new(Vacated::new(place.path().join("empty-table")));
        let (next, files_bytes) = Default::default();
        Arc::new(Self { tree, cache, descriptors, next, files_bytes, vacated, place })
    }

    /// The disk space of the tree. It takes no longer to find out with thousands of files.
    pub(crate) fn disk_bytes(&self) -> u64 {
        // An entry that cannot be read has just been removed.
        let entries = fs::read_dir(self.place.path()).into_iter().flatten().flatten();
        let others = entries.flat_map(|entry| entry.metadata()).filter(fs::Metadata::is_file);
        self.files_bytes.load(Ordering::Relaxed)
            + others.map(|it| allocated_bytes(&it)).sum::<u64>()
    }

    /// The directory of the sorted files.
    pub(crate) fn files(&self) -> PathBuf {
        self.place.path().join("tables")
    }

    /// A name for a new file.
    pub(crate) fn name(self: &Arc<Self>) -> Name {
        self.name_with_id(self.next.fetch_add(1, Ordering::Relaxed))
    }

    /// A name for a new file with this ID. Later names have higher ones.
    pub(crate) fn name_with_id(self: &Arc<Self>, id: TableId) -> Name {
        self.next.fetch_max(id.saturating_add(1), Ordering::Relaxed);
        let (is_listed, is_retired) = Default::default();
        Name { id, is_listed, is_retired, disk_bytes: 0, folder: Arc::clone(self) }
    }

    /// Opens the files of the manifest. Then removes all others, which a crash has left.
    pub(crate) fn open(self: &Arc<Self>, listed: &[Listed]) -> Result<Vec<File>, Fault> {
        let open = |listed: &Listed| {
            let name = self.name_with_id(listed.id);
            name.is_listed.store(true, Ordering::Release);
            name.open(listed.checksum, listed.base)
        };
        let files = listed.iter().map(open).collect::<Result<_, _>>()?;
        let listed: HashSet<TableId> = listed.iter().map(|listed| listed.id).collect();
        let unreadable = |error| Fault::from(home::Fault::reading(&self.files(), &error));
        for entry in fs::read_dir(self.files()).map_err(unreadable)? {
            let path = entry.map_err(unreadable)?.path();
            let id = path.file_name().and_then(|name| name.to_str()?.parse::<TableId>().ok());
            let Some(id) = id else { continue };
            self.next.fetch_max(id.saturating_add(1), Ordering::Relaxed);
            if !listed.contains(&id) {
                fs::remove_file(&path).map_err(|error| fault::io("removing", &path, &error))?;
            }
        }
        Ok(files)
    }
}

impl Name {
    pub(crate) fn path(&self) -> PathBuf {
        self.folder.files().join(self.id.to_string())
    }

    /// Opens the complete file. `base` is added to the sequence numbers of its records.
    pub(crate) fn open(mut self, checksum: Checksum, base: u64) -> Result<File, Fault> {
        let (path, Folder { tree, cache, descriptors, .. }) = (self.path(), &*self.folder);
        let (cache, descriptors) = (Arc::clone(cache), Some(Arc::clone(descriptors)));
        // Neither filter nor index stays in memory. The cache holds the sections that are used.
        let recover = || {
            Table::recover(path.clone(), checksum, base, *tree, cache, descriptors, false, false)
        };
        match catch_damage(recover) {
            Ok(Ok(table)) if table.id() == self.id => {
                let metadata =
                    fs::metadata(&path).map_err(|it| home::Fault::reading(&path, &it))?;
                // Some file systems report the blocks of a new file only seconds later.
                self.disk_bytes = allocated_bytes(&metadata).max(metadata.len());
                self.folder.files_bytes.fetch_add(self.disk_bytes, Ordering::Relaxed);
                Ok(File(Arc::new((table, self))))
            }
            Ok(Ok(table)) => Err(fault::corrupt(&path, format!("it is the file {}", table.id()))),
            // The tree seeks to the trailer, which lies before the beginning of such a file.
            Ok(Err(lsm_tree::Error::Io(error))) if error.kind() == ErrorKind::InvalidInput => {
                Err(fault::corrupt(&path, "it is too short"))
            }
            Ok(Err(lsm_tree::Error::Io(error))) if !is_damage(&error) => {
                Err(home::Fault::reading(&path, &error).into())
            }
            Ok(Err(error)) => Err(fault::corrupt(&path, fault::in_words(&error))),
            Err(panic) => Err(fault::corrupt(&path, panic)),
        }
    }
}

impl Drop for Name {
    fn drop(&mut self) {
        self.folder.descriptors.remove_for_table(&(self.folder.tree, self.id).into());
        let path = self.path();
        if *self.is_retired.get_mut() {
            self.folder.vacated.lock().vacate(&path);
        } else if !*self.is_listed.get_mut() {
            // If this fails, the next opening of the tree removes the file.
            free(&path, || drop(fs::remove_file(&path)));
        }
        self.folder.files_bytes.fetch_sub(self.disk_bytes, Ordering::Relaxed);
    }
}

impl File {
    /// The file's entry in a manifest.
    pub(crate) fn listed(&self) -> Listed {
        Listed { id: self.id(), checksum: self.checksum(), base: self.global_seqno() }
    }

    /// Keeps the file on the disk, because a manifest lists it.
    pub(crate) fn keep(&self) {
        self.0.1.is_listed.store(true, Ordering::Release);
    }

    /// Lets the file be removed with its last reader.
    pub(crate) fn retire(&self) {
        self.0.1.is_retired.store(true, Ordering::Release);
        self.0.1.is_listed.store(false, Ordering::Release);
    }
}

impl Deref for File {
    type Target = Table;

    fn deref(&self) -> &Table {
        &self.0.0
    }
}

impl Extent for File {
    fn first(&self) -> &[u8] {
        self.metadata.key_range.min()
    }

    fn last(&self) -> &[u8] {
        self.metadata.key_range.max()
    }

    fn size(&self) -> Size {
        let (records, deletions) = (self.metadata.item_count, self.metadata.tombstone_count);
        Size { bytes: self.metadata.file_size, records, deletions }
    }
}
