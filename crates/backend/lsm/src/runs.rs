//! Arranges SST files in *sorted runs*: lists of files whose key ranges do not overlap. Each file
//! goes into the run directly above the highest older file that it overlaps, so higher runs hold
//! newer data.
//!
//! ```text
//!   run 2                          [─── newest updates ───]
//!   run 1   [── tombstones ─]      [─────── updates ──────]
//!   run 0   [old][old][old][new]   [ keys][ keys][  keys  ]     key order ──►
//!           append-only table      table that is overwritten
//! ```
//!
//! A file that overlaps no other goes straight into run 0. So the files of an append-only table,
//! such as the MVCC table of revisions and their values, are written only once.

use std::ops::Range;

/// The key range and statistics of a file, as the merge policy needs them. Tests implement this
/// trait for fake files.
pub(crate) trait FileSummary: Clone {
    /// Returns the lowest key. Its first byte is the table ID.
    fn first_key(&self) -> &[u8];
    /// Returns the highest key.
    fn last_key(&self) -> &[u8];
    fn stats(&self) -> FileStats;
}

/// The size and the record counts of one or more files.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct FileStats {
    pub(crate) bytes: u64,
    /// The number of records, including tombstones.
    pub(crate) records: u64,
    pub(crate) tombstones: u64,
}

impl FileStats {
    pub(crate) fn total(files: &[impl FileSummary]) -> Self {
        files.iter().map(FileSummary::stats).fold(Self::default(), |sum, file| Self {
            bytes: sum.bytes + file.bytes,
            records: sum.records + file.records,
            tombstones: sum.tombstones + file.tombstones,
        })
    }
}

/// Arranges files in runs, and returns the lowest run first. If two files overlap, the older one
/// must come first in `files`. The files within each run are sorted and disjoint.
pub(crate) fn build_runs<F: FileSummary>(files: impl IntoIterator<Item = F>) -> Vec<Vec<F>> {
    let mut runs: Vec<Vec<F>> = Vec::new();
    for file in files {
        let overlaps =
            |run: &Vec<F>| !overlapping(run, file.first_key(), file.last_key()).is_empty();
        let run_index = runs.iter().rposition(overlaps).map_or(0, |below| below + 1);
        if run_index == runs.len() {
            runs.push(Vec::new());
        }
        let at = runs[run_index].partition_point(|other| other.last_key() < file.first_key());
        runs[run_index].insert(at, file);
    }
    runs
}

/// Returns the indexes of the files in `run` that overlap the given inclusive key range.
pub(crate) fn overlapping(run: &[impl FileSummary], first: &[u8], last: &[u8]) -> Range<usize> {
    run.partition_point(|file| file.last_key() < first)
        ..run.partition_point(|file| file.first_key() <= last)
}

/// Returns a table's files in each run that has any, lowest run first. A file that spans several
/// tables belongs to the table of its last key.
pub(crate) fn table_runs<F: FileSummary>(runs: &[Vec<F>], table: u8) -> Vec<&[F]> {
    let slices = runs.iter().map(|run| {
        let start = run.partition_point(|file| file.last_key()[0] < table);
        &run[start..run.partition_point(|file| file.last_key()[0] <= table)]
    });
    slices.filter(|slice| !slice.is_empty()).collect()
}
