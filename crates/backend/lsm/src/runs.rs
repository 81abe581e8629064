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
pub(crate) trait Extent: Clone {
    /// The lowest key. Its first byte is the number of a table.
    fn first(&self) -> &[u8];
    /// The highest key.
    fn last(&self) -> &[u8];
    fn size(&self) -> Size;
}

/// The content of one or more files.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Size {
    pub(crate) bytes: u64,
    /// The number of values and deletions.
    pub(crate) records: u64,
    pub(crate) deletions: u64,
}

impl Size {
    pub(crate) fn of(files: &[impl Extent]) -> Self {
        files.iter().map(Extent::size).fold(Self::default(), |sum, one| Self {
            bytes: sum.bytes + one.bytes,
            records: sum.records + one.records,
            deletions: sum.deletions + one.deletions,
        })
    }
}

/// Arranges files in runs, the lowest run first. Of two files that overlap, the older one must come
/// first. The files of each run ascend and do not overlap.
pub(crate) fn stack<F: Extent>(files: impl IntoIterator<Item = F>) -> Vec<Vec<F>> {
    let mut runs: Vec<Vec<F>> = Vec::new();
    for file in files {
        let meets = |run: &Vec<F>| !overlapping(run, file.first(), file.last()).is_empty();
        let height = runs.iter().rposition(meets).map_or(0, |below| below + 1);
        if height == runs.len() {
            runs.push(Vec::new());
        }
        let at = runs[height].partition_point(|other| other.last() < file.first());
        runs[height].insert(at, file);
    }
    runs
}

/// The files of a run that may have keys from `first` to `last`.
pub(crate) fn overlapping(run: &[impl Extent], first: &[u8], last: &[u8]) -> Range<usize> {
    run.partition_point(|file| file.last() < first)
        ..run.partition_point(|file| file.first() <= last)
}

/// The runs of a table, the lowest first. A file counts for the table of its last key.
pub(crate) fn of_table<F: Extent>(runs: &[Vec<F>], table: u8) -> Vec<&[F]> {
    let parts = runs.iter().map(|run| {
        let start = run.partition_point(|file| file.last()[0] < table);
        &run[start..run.partition_point(|file| file.last()[0] <= table)]
    });
    parts.filter(|part| !part.is_empty()).collect()
}
