//! The order of files. Each file lies directly on the older files whose keys it overlaps.
//!
//! ```text
//!   run 2                          [──── newest heads ────]
//!   run 1   [── deletions ──]      [─────── heads ────────]
//!   run 0   [old][old][old][new]   [heads][heads][ heads  ]     keys ──►
//! ```
//!
//! A file that overlaps no other one is in run 0 at once. A table that grows at its end, like the
//! versions with their values, is therefore written only once.

use std::ops::Range;

/// What the choice of merges knows about a file.
pub(crate) trait FileSummary: Clone {
    /// The lowest key. Its first byte is the number of a table.
    fn first_key(&self) -> &[u8];
    /// The highest key.
    fn last_key(&self) -> &[u8];
    fn stats(&self) -> FileStats;
}

/// The content of one or more files.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct FileStats {
    pub(crate) bytes: u64,
    /// The number of values and deletions.
    pub(crate) records: u64,
    pub(crate) tombstones: u64,
}

impl FileStats {
    pub(crate) fn total(files: &[impl FileSummary]) -> Self {
        files.iter().map(FileSummary::stats).fold(Self::default(), |sum, one| Self {
            bytes: sum.bytes + one.bytes,
            records: sum.records + one.records,
            tombstones: sum.tombstones + one.tombstones,
        })
    }
}

/// Arranges files in runs, the lowest run first. Of two files that overlap, the older one must come
/// first. The files of each run ascend and do not overlap.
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

/// The files of a run that may have keys from `first` to `last`.
pub(crate) fn overlapping(run: &[impl FileSummary], first: &[u8], last: &[u8]) -> Range<usize> {
    run.partition_point(|file| file.last_key() < first)
        ..run.partition_point(|file| file.first_key() <= last)
}

/// The runs of a table, the lowest first. A file counts for the table of its last key.
pub(crate) fn table_runs<F: FileSummary>(runs: &[Vec<F>], table: u8) -> Vec<&[F]> {
    let slices = runs.iter().map(|run| {
        let start = run.partition_point(|file| file.last_key()[0] < table);
        &run[start..run.partition_point(|file| file.last_key()[0] <= table)]
    });
    slices.filter(|slice| !slice.is_empty()).collect()
}
