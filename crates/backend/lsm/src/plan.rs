//! Chooses the files to merge. Each table is merged by itself, for one of three reasons:
//!
//! - It has so many runs that reads become slow.
//! - It has many small files side by side.
//! - A large share of some of its files is deleted or superseded.
//!
//! Files whose records are all live are left alone, however old they are.

use std::ops::Range;

use crate::runs::{Extent, Size, of_table, overlapping};

/// The runs that a table may have. A get asks a filter of each, and a scan reads all of them. With
/// fewer runs, records are written again more often.
pub(crate) const RUNS_MAX: usize = 7;
/// A merge takes about this many whole files from each run. That limits its time and the disk space
/// that it needs.
const MERGED_FILES: u64 = 4;
/// This many neighbours are joined if they would fit into one file.
const SMALL_FILES: usize = 8;
/// Files are merged without a request once this share of all bytes is waste.
const WASTE_USUAL: f64 = 1.0 / 4.0;
/// The least share of waste for which files are written again.
const WASTE_WORTHWHILE: f64 = 1.0 / 8.0;
/// The share of superseded records that a defragmentation may leave.
const WASTE_LEFT: f64 = 1.0 / 32.0;

/// How much waste, which is deleted and superseded records, the files may keep.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum WasteLimit {
    Normal,
    /// Less, because `merge_soon` was called.
    Reduced,
    /// Nearly none, during a defragmentation.
    Minimal,
}

/// A merge.
///
/// # Invariants
///
/// - If a file is merged, so are all files that it overlaps from its own run down to `lowest`. The
///   result can therefore take the place of the files in `lowest`.
#[derive(Debug)]
pub(crate) struct Plan<'a, F> {
    /// Neighbouring files of each run from `lowest` upwards.
    pub(crate) parts: Vec<&'a [F]>,
    /// The lowest run. If it is 0, no older record exists, and deletions can be dropped.
    pub(crate) lowest: usize,
    /// The keys at which a new file must begin, in ascending order.
    pub(crate) cuts: Vec<&'a [u8]>,
}

/// The next merge. `file_bytes` is the size of a whole file.
pub(crate) fn choose<F: Extent>(
    runs: &[Vec<F>],
    file_bytes: u64,
    waste_limit: WasteLimit,
) -> Option<Plan<'_, F>> {
    // Released versions wrote files with several tables. Writing such a file again splits it.
    for (lowest, run) in runs.iter().enumerate() {
        if let Some(at) = run.iter().position(is_mixed) {
            return Some(Plan { parts: vec![&run[at..=at]], lowest, cuts: Vec::new() });
        }
    }
    let (tables, part_bytes) = (tables(runs), MERGED_FILES * file_bytes);
    let deepest = tables.iter().max_by_key(|table| table.len())?;
    if deepest.len() > RUNS_MAX {
        let plans = candidates(deepest, part_bytes).filter(|plan| plan.parts.len() > 1);
        return best(plans, Plan::balance).map(|plan| plan.bounded(part_bytes));
    }
    if let Some(plan) = tables.iter().find_map(|table| small_neighbours(table, file_bytes)) {
        return Some(plan);
    }
    let bytes: u64 = runs.iter().map(|run| Size::of(run).bytes).sum();
    let least = match waste_limit {
        // The files of a nearly empty tree are not worth a merge after each flush.
        WasteLimit::Normal if bytes < file_bytes / 16 || waste(runs) < WASTE_USUAL => return None,
        WasteLimit::Reduced | WasteLimit::Minimal if bytes <= file_bytes => f64::MIN_POSITIVE,
        WasteLimit::Normal | WasteLimit::Reduced => WASTE_WORTHWHILE,
        WasteLimit::Minimal if bytes <= part_bytes => f64::MIN_POSITIVE,
        WasteLimit::Minimal => WASTE_LEFT,
    };
    // The estimate misses a few large values among many small ones. A defragmentation must return
    // their space, so it merges every deletion.
    let is_thorough = waste_limit == WasteLimit::Minimal;
    wasteful(&tables, part_bytes, |plan| plan.waste() >= least || is_thorough && plan.deletes())
}

/// Replaces a merge for which the disk may lack space by one that frees space, if there is one.
pub(crate) fn affordable<'a, F: Extent>(
    plan: Plan<'a, F>,
    runs: &'a [Vec<F>],
    file_bytes: u64,
    spare_bytes: u64,
) -> Plan<'a, F> {
    if plan.bytes().sum::<u64>() <= spare_bytes || runs.iter().flatten().any(is_mixed) {
        return plan;
    }
    let fits = |plan: &Plan<F>| {
        let written = plan.bytes().sum::<u64>() as f64 - wasted_bytes(&plan.parts);
        plan.waste() >= WASTE_WORTHWHILE && written <= spare_bytes as f64
    };
    wasteful(&tables(runs), MERGED_FILES * file_bytes, fits).unwrap_or(plan)
}

/// Estimates the share of waste in all files.
fn waste<F: Extent>(runs: &[Vec<F>]) -> f64 {
    let wasted: f64 = tables(runs).iter().map(|table| wasted_bytes(table)).sum();
    wasted / runs.iter().map(|run| Size::of(run).bytes).sum::<u64>().max(1) as f64
}

impl<F: Extent> Plan<'_, F> {
    fn bytes(&self) -> impl Iterator<Item = u64> {
        self.parts.iter().map(|part| Size::of(part).bytes)
    }

    /// The share of bytes outside the largest part. It is highest for many runs of equal size,
    /// whose merge achieves most for each byte that it writes.
    fn balance(&self) -> f64 {
        1.0 - self.bytes().max().unwrap_or(0) as f64 / self.bytes().sum::<u64>() as f64
    }

    fn deletes(&self) -> bool {
        self.parts.iter().any(|part| Size::of(part).deletions > 0)
    }

    fn waste(&self) -> f64 {
        wasted_bytes(&self.parts) / self.bytes().sum::<u64>() as f64
    }

    /// If a part is too large, merges only the parts above it. The result is cut into files that
    /// each overlap little of the large part, and can be merged with it one after the other.
    fn bounded(mut self, part_bytes: u64) -> Self {
        let is_large = |part: &&[F]| part.len() > 1 && Size::of(part).bytes > part_bytes;
        let Some(large) = self.parts.iter().rposition(is_large) else { return self };
        let mut bytes = 0;
        for file in self.parts[large] {
            if bytes > 0 && bytes + file.size().bytes > part_bytes {
                self.cuts.push(file.first());
                bytes = 0;
            }
            bytes += file.size().bytes;
        }
        self.parts.drain(..=large);
        self.lowest += large + 1;
        assert!(!self.parts.is_empty(), "the highest part is one file, or small");
        self
    }
}

/// Whether a file has records of several tables.
fn is_mixed(file: &impl Extent) -> bool {
    file.first()[0] != file.last()[0]
}

/// The wanted merge with the largest share of waste.
fn wasteful<'a, F: Extent>(
    tables: &[Vec<&'a [F]>],
    part_bytes: u64,
    is_wanted: impl Fn(&Plan<F>) -> bool,
) -> Option<Plan<'a, F>> {
    let plans = tables.iter().flat_map(|table| candidates(table, part_bytes));
    let plan = best(plans.filter(|plan| plan.lowest == 0 && is_wanted(plan)), Plan::waste)?;
    Some(plan.bounded(part_bytes))
}

/// The runs of each table that has files.
fn tables<F: Extent>(runs: &[Vec<F>]) -> Vec<Vec<&[F]>> {
    (0..=u8::MAX).map(|table| of_table(runs, table)).filter(|table| !table.is_empty()).collect()
}

fn best<T>(plans: impl Iterator<Item = T>, score: impl Fn(&T) -> f64) -> Option<T> {
    let scored = plans.map(|plan| (score(&plan), plan));
    scored.max_by(|one, other| one.0.total_cmp(&other.0)).map(|(_, plan)| plan)
}

/// Estimates the bytes that a merge of these parts down to run 0 frees. It assumes that each record
/// supersedes a value of average size further down, as long as there is one.
fn wasted_bytes<F: Extent>(parts: &[&[F]]) -> f64 {
    let (mut wasted, mut above) = (0.0, 0);
    for Size { bytes, records, deletions } in parts.iter().rev().map(|part| Size::of(part)) {
        let superseded = above.min(records - deletions);
        wasted += bytes as f64 * (superseded + deletions) as f64 / records as f64;
        above = above - superseded + records;
    }
    wasted
}

/// All merges that take one file of a table down to some run.
fn candidates<'a, F: Extent>(
    table: &[&'a [F]],
    part_bytes: u64,
) -> impl Iterator<Item = Plan<'a, F>> {
    let files = table.iter().enumerate();
    let files = files.flat_map(|(top, run)| (0..run.len()).map(move |at| (top, at)));
    files.flat_map(move |(top, at)| {
        let below = below(&table[..=top], at);
        (0..=top).map(move |lowest| {
            let parts = widened(&table[lowest..=top], &below[lowest..], part_bytes);
            Plan { parts, lowest, cuts: Vec::new() }
        })
    })
}

/// The files of each run that must be merged with a file of the highest run.
fn below<F: Extent>(runs: &[&[F]], at: usize) -> Vec<Range<usize>> {
    let file = &runs[runs.len() - 1][at];
    let (mut first, mut last) = (file.first(), file.last());
    let mut ranges = vec![0..0; runs.len()];
    for (run, range) in runs.iter().zip(&mut ranges).rev() {
        // The range is not empty, because each file lies directly on another one.
        *range = overlapping(run, first, last);
        (first, last) = (first.min(run[range.start].first()), last.max(run[range.end - 1].last()));
    }
    ranges
}

/// Adds the files that lie only on files which are merged anyway. Otherwise the lower files would
/// be written again for each of them.
fn widened<'a, F: Extent>(
    runs: &[&'a [F]],
    ranges: &[Range<usize>],
    part_bytes: u64,
) -> Vec<&'a [F]> {
    // The nearest keys on both sides in lower files that are not merged.
    let (mut left, mut right): (Option<&[u8]>, Option<&[u8]>) = (None, None);
    let mut parts = Vec::new();
    for (run, &Range { mut start, mut end }) in runs.iter().zip(ranges) {
        let mut bytes = Size::of(&run[start..end]).bytes;
        let mut takes = |file: &F| {
            let is_inside = left < Some(file.first()) && right.is_none_or(|key| file.last() < key);
            let fits = !parts.is_empty() && is_inside && bytes + file.size().bytes <= part_bytes;
            bytes += if fits { file.size().bytes } else { 0 };
            fits
        };
        start -= run[..start].iter().rev().take_while(|file| takes(file)).count();
        end += run[end..].iter().take_while(|file| takes(file)).count();
        left = left.max(run[..start].last().map(Extent::last));
        right = right.into_iter().chain(run.get(end).map(Extent::first)).min();
        parts.push(&run[start..end]);
    }
    parts
}

/// Joins small files of a run. A member with few writes adds one with each flush.
fn small_neighbours<'a, F: Extent>(table: &[&'a [F]], file_bytes: u64) -> Option<Plan<'a, F>> {
    table.iter().enumerate().find_map(|(lowest, run)| {
        let files = run.windows(SMALL_FILES).find(|files| {
            let bytes = Size::of(files).bytes;
            // Files that `bounded` has cut apart must stay apart.
            let is_narrow = |run: &&[F]| {
                let under = &run[overlapping(run, files[0].first(), files[SMALL_FILES - 1].last())];
                under.len() == 1 || Size::of(under).bytes <= MERGED_FILES * file_bytes
            };
            // Each record gets into a file of at least twice the size, so it is joined few times.
            bytes <= file_bytes
                && files.iter().all(|file| 2 * file.size().bytes <= bytes)
                && table[..lowest].last().is_none_or(is_narrow)
        })?;
        Some(Plan { parts: vec![files], lowest, cuts: Vec::new() })
    })
}

#[cfg(test)]
mod tests;
