//! The LSM compaction policy: chooses which files to merge next.
//!
//! The files form a stack of sorted runs (`runs.rs`), in which run 0 is the lowest and oldest.
//! *Garbage* means tombstones and the records that newer ones have deleted or overwritten.
//!
//! Each table is merged separately, for one of three reasons:
//!
//! - It has so many runs that reads become slow.
//! - It has many adjacent small files.
//! - A large share of some of its files is garbage.
//!
//! Otherwise, files without garbage are never rewritten, however old they are.

use std::ops::Range;

use crate::runs::{FileStats, FileSummary, overlapping, table_runs};

/// The number of runs that a table may have before a merge. A point lookup checks a filter in each
/// run, and a scan reads them all. A lower limit would increase write amplification.
pub(crate) const RUNS_MAX: usize = 7;
/// A merge takes about this many full-size files from each run, which bounds its duration and its
/// temporary disk space.
const INPUT_FILES_PER_RUN: u64 = 4;
/// The number of adjacent small files that are merged, if together they fit into one file.
const SMALL_FILES_PER_MERGE: usize = 8;
/// The garbage ratio of the whole tree that triggers a merge.
const GARBAGE_RATIO_TRIGGER: f64 = 1.0 / 4.0;
/// The minimum garbage ratio at which a set of files is worth rewriting.
const GARBAGE_RATIO_WORTHWHILE: f64 = 1.0 / 8.0;
/// The garbage ratio that a defragmentation may leave.
const GARBAGE_RATIO_AFTER_DEFRAGMENT: f64 = 1.0 / 32.0;

/// How much garbage the files may keep.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum GarbageLimit {
    /// The default for background merges.
    Normal,
    /// A lower limit, after a `merge_soon` call has reported many deletes.
    Reduced,
    /// Almost none, during a defragmentation.
    Minimal,
}

/// The input files of a merge, and where its output goes.
///
/// # Invariants
///
/// - If a file is an input, then every file that it overlaps in the lower runs, down to
///   `target_run`, is an input too. The output can therefore replace the inputs in `target_run`.
#[derive(Debug)]
pub(crate) struct MergePlan<'a, F> {
    /// The input files: one contiguous slice from each run, from `target_run` upwards.
    pub(crate) inputs: Vec<&'a [F]>,
    /// The lowest input run, which receives the output. If it is 0, no older records exist, and
    /// tombstones can be dropped.
    pub(crate) target_run: usize,
    /// The keys at which a new output file must start, in ascending order.
    pub(crate) split_keys: Vec<&'a [u8]>,
}

/// Returns the next merge, or `None` if none is due. `file_bytes` is the target file size.
pub(crate) fn choose_merge<F: FileSummary>(
    runs: &[Vec<F>],
    file_bytes: u64,
    garbage_limit: GarbageLimit,
) -> Option<MergePlan<'_, F>> {
    // Older releases wrote files that span several tables. Rewriting such a file splits it.
    for (target_run, run) in runs.iter().enumerate() {
        if let Some(file_index) = run.iter().position(spans_tables) {
            return Some(MergePlan {
                inputs: vec![&run[file_index..=file_index]],
                target_run,
                split_keys: Vec::new(),
            });
        }
    }
    let tables = runs_by_table(runs);
    let input_bytes_max = INPUT_FILES_PER_RUN * file_bytes;
    let table_with_most_runs = tables.iter().max_by_key(|table| table.len())?;
    if table_with_most_runs.len() > RUNS_MAX {
        let plans = candidate_merges(table_with_most_runs, input_bytes_max)
            .filter(|plan| plan.inputs.len() > 1);
        return max_by_score(plans, MergePlan::balance)
            .map(|plan| plan.limit_inputs(input_bytes_max));
    }
    if let Some(plan) = tables.iter().find_map(|table| merge_small_files(table, file_bytes)) {
        return Some(plan);
    }
    let bytes: u64 = runs.iter().map(|run| FileStats::total(run).bytes).sum();
    let garbage_ratio_min = match garbage_limit {
        // A nearly empty tree is not worth a merge after each flush.
        GarbageLimit::Normal
            if bytes < file_bytes / 16 || garbage_ratio(runs) < GARBAGE_RATIO_TRIGGER =>
        {
            return None;
        }
        // A tree this small is cheap to rewrite, so any garbage is worth a merge.
        GarbageLimit::Reduced | GarbageLimit::Minimal if bytes <= file_bytes => f64::MIN_POSITIVE,
        GarbageLimit::Normal | GarbageLimit::Reduced => GARBAGE_RATIO_WORTHWHILE,
        GarbageLimit::Minimal if bytes <= input_bytes_max => f64::MIN_POSITIVE,
        GarbageLimit::Minimal => GARBAGE_RATIO_AFTER_DEFRAGMENT,
    };
    // The garbage estimate misses a few large values among many small ones. A defragmentation must
    // reclaim their space, so it merges every tombstone.
    let is_defragmenting = garbage_limit == GarbageLimit::Minimal;
    best_garbage_merge(&tables, input_bytes_max, |plan| {
        plan.garbage_ratio() >= garbage_ratio_min || is_defragmenting && plan.has_tombstones()
    })
}

/// Returns `plan` if its inputs fit into `spare_bytes`. Otherwise prefers a merge that does fit and
/// that frees space, if there is one.
pub(crate) fn fit_to_free_space<'a, F: FileSummary>(
    plan: MergePlan<'a, F>,
    runs: &'a [Vec<F>],
    file_bytes: u64,
    spare_bytes: u64,
) -> MergePlan<'a, F> {
    if plan.input_sizes().sum::<u64>() <= spare_bytes || runs.iter().flatten().any(spans_tables) {
        return plan;
    }
    let fits = |plan: &MergePlan<F>| {
        let output_bytes = plan.input_sizes().sum::<u64>() as f64 - garbage_bytes(&plan.inputs);
        plan.garbage_ratio() >= GARBAGE_RATIO_WORTHWHILE && output_bytes <= spare_bytes as f64
    };
    best_garbage_merge(&runs_by_table(runs), INPUT_FILES_PER_RUN * file_bytes, fits).unwrap_or(plan)
}

/// Estimates the fraction of the tree's bytes that is garbage.
fn garbage_ratio<F: FileSummary>(runs: &[Vec<F>]) -> f64 {
    let garbage: f64 = runs_by_table(runs).iter().map(|table| garbage_bytes(table)).sum();
    garbage / runs.iter().map(|run| FileStats::total(run).bytes).sum::<u64>().max(1) as f64
}

impl<F: FileSummary> MergePlan<'_, F> {
    fn input_sizes(&self) -> impl Iterator<Item = u64> {
        self.inputs.iter().map(|input| FileStats::total(input).bytes)
    }

    /// Returns the fraction of input bytes outside the largest run. It is highest for many runs of
    /// equal size, whose merge removes the most runs per byte written.
    fn balance(&self) -> f64 {
        1.0 - self.input_sizes().max().unwrap_or(0) as f64 / self.input_sizes().sum::<u64>() as f64
    }

    fn has_tombstones(&self) -> bool {
        self.inputs.iter().any(|input| FileStats::total(input).tombstones > 0)
    }

    fn garbage_ratio(&self) -> f64 {
        garbage_bytes(&self.inputs) / self.input_sizes().sum::<u64>() as f64
    }

    /// Bounds the size of the merge. If the input from one run is too large, merges only the runs
    /// above it. The output is split so that each file overlaps a limited amount of that large run,
    /// and later merges can process it step by step.
    fn limit_inputs(mut self, input_bytes_max: u64) -> Self {
        let is_large =
            |input: &&[F]| input.len() > 1 && FileStats::total(input).bytes > input_bytes_max;
        let Some(large_input) = self.inputs.iter().rposition(is_large) else { return self };
        let mut bytes = 0;
        for file in self.inputs[large_input] {
            if bytes > 0 && bytes + file.stats().bytes > input_bytes_max {
                self.split_keys.push(file.first_key());
                bytes = 0;
            }
            bytes += file.stats().bytes;
        }
        self.inputs.drain(..=large_input);
        self.target_run += large_input + 1;
        assert!(
            !self.inputs.is_empty(),
            "the top run's input must be a single file, or within the size limit"
        );
        self
    }
}

/// Returns whether a file has records from more than one table.
fn spans_tables(file: &impl FileSummary) -> bool {
    file.first_key()[0] != file.last_key()[0]
}

/// Returns the merge into run 0 with the highest garbage ratio, among those that `is_wanted`
/// accepts.
fn best_garbage_merge<'a, F: FileSummary>(
    tables: &[Vec<&'a [F]>],
    input_bytes_max: u64,
    is_wanted: impl Fn(&MergePlan<F>) -> bool,
) -> Option<MergePlan<'a, F>> {
    let plans = tables.iter().flat_map(|table| candidate_merges(table, input_bytes_max));
    let plan = max_by_score(
        plans.filter(|plan| plan.target_run == 0 && is_wanted(plan)),
        MergePlan::garbage_ratio,
    )?;
    Some(plan.limit_inputs(input_bytes_max))
}

/// Returns the runs of each table that has files.
fn runs_by_table<F: FileSummary>(runs: &[Vec<F>]) -> Vec<Vec<&[F]>> {
    (0..=u8::MAX).map(|table| table_runs(runs, table)).filter(|table| !table.is_empty()).collect()
}

fn max_by_score<T>(plans: impl Iterator<Item = T>, score: impl Fn(&T) -> f64) -> Option<T> {
    let scored = plans.map(|plan| (score(&plan), plan));
    scored.max_by(|one, other| one.0.total_cmp(&other.0)).map(|(_, plan)| plan)
}

/// Estimates how many bytes a merge of these inputs into run 0 would free. Assumes that each record
/// overwrites one average-sized value in a lower run, as long as any are left.
fn garbage_bytes<F: FileSummary>(inputs: &[&[F]]) -> f64 {
    let mut garbage = 0.0;
    let mut newer_records = 0;
    for FileStats { bytes, records, tombstones } in
        inputs.iter().rev().map(|input| FileStats::total(input))
    {
        let superseded = newer_records.min(records - tombstones);
        garbage += bytes as f64 * (superseded + tombstones) as f64 / records as f64;
        newer_records = newer_records - superseded + records;
    }
    garbage
}

/// Returns a candidate merge for each file of a table, and each target run at or below that file.
fn candidate_merges<'a, F: FileSummary>(
    table: &[&'a [F]],
    input_bytes_max: u64,
) -> impl Iterator<Item = MergePlan<'a, F>> {
    let files = table.iter().enumerate();
    let files = files
        .flat_map(|(top_run, run)| (0..run.len()).map(move |file_index| (top_run, file_index)));
    files.flat_map(move |(top_run, file_index)| {
        let ranges = overlapped_files(&table[..=top_run], file_index);
        (0..=top_run).map(move |target_run| {
            let inputs =
                expand_inputs(&table[target_run..=top_run], &ranges[target_run..], input_bytes_max);
            MergePlan { inputs, target_run, split_keys: Vec::new() }
        })
    })
}

/// Returns, for each run, the range of files that must be merged with the file at `file_index` in
/// the top run.
fn overlapped_files<F: FileSummary>(runs: &[&[F]], file_index: usize) -> Vec<Range<usize>> {
    let file = &runs[runs.len() - 1][file_index];
    let mut first = file.first_key();
    let mut last = file.last_key();
    let mut ranges = vec![0..0; runs.len()];
    for (run, range) in runs.iter().zip(&mut ranges).rev() {
        // The range is never empty, because each file overlaps one in the run directly below.
        *range = overlapping(run, first, last);
        first = first.min(run[range.start].first_key());
        last = last.max(run[range.end - 1].last_key());
    }
    ranges
}

/// Returns the inputs for `ranges`, extended with neighboring files. A neighbor is added if all the
/// lower files that it overlaps are inputs already. Otherwise those lower files would be rewritten
/// again for each neighbor.
fn expand_inputs<'a, F: FileSummary>(
    runs: &[&'a [F]],
    ranges: &[Range<usize>],
    input_bytes_max: u64,
) -> Vec<&'a [F]> {
    // The nearest keys on either side that belong to lower files outside the merge. An added file
    // must lie between them.
    let mut left: Option<&[u8]> = None;
    let mut right: Option<&[u8]> = None;
    let mut inputs = Vec::new();
    for (run, &Range { mut start, mut end }) in runs.iter().zip(ranges) {
        let mut bytes = FileStats::total(&run[start..end]).bytes;
        let mut try_add = |file: &F| {
            let is_inside =
                left < Some(file.first_key()) && right.is_none_or(|key| file.last_key() < key);
            let fits =
                !inputs.is_empty() && is_inside && bytes + file.stats().bytes <= input_bytes_max;
            bytes += if fits { file.stats().bytes } else { 0 };
            fits
        };
        start -= run[..start].iter().rev().take_while(|file| try_add(file)).count();
        end += run[end..].iter().take_while(|file| try_add(file)).count();
        left = left.max(run[..start].last().map(FileSummary::last_key));
        right = right.into_iter().chain(run.get(end).map(FileSummary::first_key)).min();
        inputs.push(&run[start..end]);
    }
    inputs
}

/// Returns a merge of adjacent small files in one run. A member with few writes adds a small file
/// with each flush.
fn merge_small_files<'a, F: FileSummary>(
    table: &[&'a [F]],
    file_bytes: u64,
) -> Option<MergePlan<'a, F>> {
    table.iter().enumerate().find_map(|(target_run, run)| {
        let files = run.windows(SMALL_FILES_PER_MERGE).find(|files| {
            let bytes = FileStats::total(files).bytes;
            // Do not rejoin files that `limit_inputs` has split on purpose: the merged file must
            // not overlap too much of the run below.
            let has_small_overlap = |run: &&[F]| {
                let overlapped = &run[overlapping(
                    run,
                    files[0].first_key(),
                    files[SMALL_FILES_PER_MERGE - 1].last_key(),
                )];
                overlapped.len() == 1
                    || FileStats::total(overlapped).bytes <= INPUT_FILES_PER_RUN * file_bytes
            };
            // Each record ends up in a file at least twice as large, so it is rewritten only a few
            // times.
            bytes <= file_bytes
                && files.iter().all(|file| 2 * file.stats().bytes <= bytes)
                && table[..target_run].last().is_none_or(has_small_overlap)
        })?;
        Some(MergePlan { inputs: vec![files], target_run, split_keys: Vec::new() })
    })
}

#[cfg(test)]
mod tests;
