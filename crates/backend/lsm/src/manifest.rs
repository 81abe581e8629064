//! The manifest, which lists an LSM tree's SST files. It uses `lsm-tree`'s format, so that every
//! etcdd release can read it. Each update writes a new version to its own file, and then points the
//! file `current` at it.
//!
//! ```text
//!   current   version u64 · XXH3 of that version's file u128 · 0
//!   vNUMBER   an `sfa` archive. Its section "tables" has levels of runs of files, newest first:
//!             levels u8 · (runs u8 · (files u32 · (id u64 · 0 · XXH3 u128 · base u64)…)…)…
//! ```
//!
//! Integers are little-endian. Run 0, the oldest, is stored as the last level, and all other runs
//! as level 0.
//!
//! The section "flush_id" holds a u64 that changes with each flush. The redo file (a small
//! write-ahead log) is valid only for the flush ID that it was written with. Releases up to 0.1.3
//! drop that section when they write a manifest.
//!
//! The section "created" holds a u64 for each file, in the same order: the creation time that the
//! file records. It identifies the file without reading all of it, as the checksum would require.
//! Releases up to 0.1.4 drop that section.

use std::fs;
use std::io::{self, Cursor, Write};
use std::path::{Path, PathBuf};

use backend::Fault;
use bytes::{Buf, BufMut, TryGetError};
use home::sync_directory;
use lsm_tree::{Checksum, SeqNo, TableId};
use xxhash_rust::xxh3::{xxh3_64_with_seed, xxh3_128};

use crate::archive::check_section_count;
use crate::fault::{self, corrupt};
use crate::file::SstFile;
use crate::placeholders::EmptyPlaceholders;

/// The temporary file that is renamed to `current`.
const TEMP_NAME: &str = "next";
/// The number of levels that the format requires.
const LEVELS: u8 = 7;
/// The tag that identifies an XXH3 checksum.
const XXH3: u8 = 0;
/// The sections that identify the format. They are checked on open.
const FORMAT_SECTIONS: [(&str, &[u8]); 2] = [("format_version", &[3]), ("tree_type", &[0])];
/// The other constant sections. The engine uses no blob files.
const FIXED_SECTIONS: [(&str, &[u8]); 4] = [
    ("level_count", &[LEVELS]),
    ("filter_hash_type", &[XXH3]),
    ("blob_files", &[0; 4]),
    ("blob_gc_stats", &[0; 4]),
];

/// The manifest's record of one SST file.
pub(crate) struct ManifestEntry {
    pub(crate) id: TableId,
    pub(crate) checksum: Checksum,
    /// An offset that is added to the sequence numbers in the file.
    pub(crate) base_seqno: SeqNo,
    /// The creation time that the file records, in nanoseconds, if it is known.
    pub(crate) created_ns: Option<u64>,
}

/// Reads and updates a tree's manifest.
pub(crate) struct TreeManifest {
    tree_dir: PathBuf,
    /// The version that `current` points to, or `None` before the first write.
    version: Option<u64>,
    /// Identifies the logical content of the files. A flush changes it, and a merge does not.
    pub(crate) flush_id: Option<u64>,
    /// The empty files that stand in for old versions until they are unlinked.
    placeholders: EmptyPlaceholders,
}

impl TreeManifest {
    /// Creates a manifest in memory, without writing it.
    pub(crate) fn new(tree_dir: &Path) -> Self {
        Self {
            tree_dir: tree_dir.to_path_buf(),
            version: None,
            flush_id: None,
            placeholders: EmptyPlaceholders::new(tree_dir.join("empty-list")),
        }
    }

    /// Reads the manifest, and returns it with its entries, oldest file first.
    pub(crate) fn open(tree_dir: &Path) -> Result<(Self, Vec<ManifestEntry>), Fault> {
        let read = |path: &Path| fs::read(path).map_err(|error| home::Fault::reading(path, &error));
        let current_path = tree_dir.join("current");
        let pointer = read(&current_path)?;
        let mut pointer = &pointer[..];
        let (Ok(version), Ok(checksum)) = (pointer.try_get_u64_le(), pointer.try_get_u128_le())
        else {
            return Err(corrupt(&current_path, "it is too short"));
        };
        let mut manifest = Self::new(tree_dir);
        manifest.version = Some(version);
        let encoded = read(&manifest.version_path(version))?;
        if xxh3_128(&encoded) != checksum {
            return Err(corrupt(&manifest.version_path(version), "its checksum is wrong"));
        }
        let unknown_format = || corrupt(&manifest.version_path(version), "its format is unknown");
        let files;
        (files, manifest.flush_id) = decode(&encoded).ok_or_else(unknown_format)?;
        // The previous process may have exited before this version was durable. Sync it before the
        // files of an older version are deleted.
        sync_directory(tree_dir)?;
        manifest
            .remove_other_versions(version)
            .map_err(|error| fault::io("cleaning", tree_dir, &error))?;
        Ok((manifest, files))
    }

    /// Writes a new version atomically and durably, and protects its files from deletion. If the
    /// disk is full ([`Fault::Full`]), the old version is still current. After any other error,
    /// either version may be current.
    pub(crate) fn write(&mut self, runs: &[Vec<SstFile>]) -> Result<(), Fault> {
        self.write_with(runs, self.flush_id)
    }

    /// Like [`write`](Self::write), but also assigns a new flush ID, because the files contain new
    /// data.
    pub(crate) fn write_after_flush(&mut self, runs: &[Vec<SstFile>]) -> Result<(), Fault> {
        // Hash the file checksums too, because the version alone would repeat if an older copy of
        // the directory were restored over this one.
        let checksums =
            runs.iter().flatten().flat_map(|file| file.checksum().into_u128().to_le_bytes());
        let id = xxh3_64_with_seed(&Vec::from_iter(checksums), self.version.unwrap_or_default());
        self.write_with(runs, Some(id))
    }

    fn write_with(&mut self, runs: &[Vec<SstFile>], flush_id: Option<u64>) -> Result<(), Fault> {
        let version = self.version.map_or(0, |version| version + 1);
        let encoded = encode(runs, flush_id).expect("writing to a `Vec` cannot fail");
        let pointer =
            [&version.to_le_bytes()[..], &xxh3_128(&encoded).to_le_bytes(), &[XXH3]].concat();
        let temp_path = self.tree_dir.join(TEMP_NAME);
        let current_path = self.tree_dir.join("current");
        for (path, bytes) in [(&self.version_path(version), &encoded), (&temp_path, &pointer)] {
            let write = |mut file: fs::File| file.write_all(bytes).and_then(|()| file.sync_all());
            let written = fs::File::create(path).and_then(write);
            written.map_err(|error| fault::io("writing", path, &error))?;
        }
        sync_directory(&self.tree_dir)?;
        let renamed = fs::rename(&temp_path, &current_path);
        let renamed = renamed.map_err(|error| home::Fault::io("replacing", &current_path, &error));
        if let Err(full @ home::Fault::Full { .. }) = renamed {
            return Err(full.into());
        }
        // Recreate the temporary file, because a concurrent `cp -r` fails if a name that it has
        // listed disappears. The engine does not need the file, so ignore errors.
        let _ = fs::File::create(&temp_path);
        runs.iter().flatten().for_each(SstFile::mark_in_manifest);
        let previous = self.version.replace(version);
        self.flush_id = flush_id;
        renamed
            .and_then(|()| sync_directory(&self.tree_dir))
            .map_err(home::Fault::into_permanent)?;
        if let Some(previous) = previous {
            self.placeholders.replace_with_empty(&self.version_path(previous));
        }
        Ok(())
    }

    fn version_path(&self, version: u64) -> PathBuf {
        self.tree_dir.join(format!("v{version}"))
    }

    fn remove_other_versions(&self, current_version: u64) -> io::Result<()> {
        for entry in fs::read_dir(&self.tree_dir)? {
            let name = entry?.file_name();
            let version =
                name.to_str().and_then(|name| name.strip_prefix('v')?.parse::<u64>().ok());
            // In a copy made with hard links, the temporary file may share its inode with the
            // original's `current`, so it must not be reused.
            if name == TEMP_NAME || version.is_some_and(|version| version != current_version) {
                fs::remove_file(self.tree_dir.join(name))?;
            }
        }
        Ok(())
    }
}

impl Drop for TreeManifest {
    fn drop(&mut self) {
        // If this fails, the next open removes the file.
        let _ = fs::remove_file(self.tree_dir.join(TEMP_NAME));
    }
}

fn encode(runs: &[Vec<SstFile>], flush_id: Option<u64>) -> Result<Vec<u8>, sfa::Error> {
    let mut levels: [&[Vec<SstFile>]; LEVELS as usize] = Default::default();
    (levels[LEVELS as usize - 1], levels[0]) = runs.split_at(runs.len().min(1));
    let mut tables = vec![LEVELS];
    let mut created = Vec::new();
    for level in levels {
        tables.put_u8(u8::try_from(level.len()).expect("writes stall before a tree has 255 runs"));
        for run in level.iter().rev() {
            tables.put_u32_le(u32::try_from(run.len()).expect("a run has fewer than 2^32 files"));
            for file in run {
                let ManifestEntry { id, checksum, base_seqno, .. } = file.manifest_entry();
                created.put_u64_le(file.created_ns());
                tables.put_u64_le(id);
                tables.put_u8(XXH3);
                tables.put_u128_le(checksum.into_u128());
                tables.put_u64_le(base_seqno);
            }
        }
    }
    let mut archive = sfa::Writer::from_writer(Cursor::new(Vec::new()));
    let file_sections = [("tables", &tables[..]), ("created", &created[..])];
    for (name, bytes) in FORMAT_SECTIONS.into_iter().chain(FIXED_SECTIONS).chain(file_sections) {
        archive.start(name)?;
        archive.write_all(bytes)?;
    }
    if let Some(id) = flush_id {
        archive.start("flush_id")?;
        archive.write_all(&id.to_le_bytes())?;
    }
    Ok(archive.into_inner()?.into_inner())
}

/// Parses a manifest into its entries and its flush ID. Returns `None` if the format is unknown.
pub(crate) fn decode(encoded: &[u8]) -> Option<(Vec<ManifestEntry>, Option<u64>)> {
    check_section_count(Cursor::new(encoded)).ok()?;
    let archive = sfa::Reader::from_reader(&mut Cursor::new(encoded)).ok()?;
    let section = |name: &str| {
        let entry = archive.toc().section(name.as_bytes())?;
        encoded.get(usize::try_from(entry.pos()).ok()?..)?.get(..usize::try_from(entry.len()).ok()?)
    };
    let is_known = FORMAT_SECTIONS.into_iter().all(|(name, bytes)| section(name) == Some(bytes));
    let flush_id = section("flush_id").and_then(|mut id| id.try_get_u64_le().ok());
    let tables = section("tables").filter(|_| is_known)?;
    let created = section("created");
    Some((decode_files(tables, created.unwrap_or_default()).ok()?, flush_id))
}

fn decode_files(mut bytes: &[u8], mut created: &[u8]) -> Result<Vec<ManifestEntry>, TryGetError> {
    let mut files = Vec::new();
    for _level in 0..bytes.try_get_u8()? {
        for _run in 0..bytes.try_get_u8()? {
            for _ in 0..bytes.try_get_u32_le()? {
                let id = bytes.try_get_u64_le()?;
                let _kind = bytes.try_get_u8()?;
                let checksum = Checksum::from_raw(bytes.try_get_u128_le()?);
                let base_seqno = bytes.try_get_u64_le()?;
                let created_ns = created.try_get_u64_le().ok();
                files.push(ManifestEntry { id, checksum, base_seqno, created_ns });
            }
        }
    }
    files.reverse();
    Ok(files)
}
