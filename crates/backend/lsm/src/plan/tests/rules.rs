//! Tests each rule of the merge policy at its threshold. A file is full at 32 records, and a merge
//! takes up to 128 from each run.

use std::ops::Range;

use super::{FILE_BYTES, FakeFile, key};
use crate::plan::GarbageLimit::{self, Minimal, Normal, Reduced};
use crate::plan::{MergePlan, choose_merge, fit_to_free_space, garbage_bytes};
use crate::runs::{FileStats, build_runs};

fn values(keys: impl IntoIterator<Item = u16>) -> FakeFile {
    FakeFile(keys.into_iter().map(|number| (key(1, number), Some(0))).collect())
}

fn tombstones(keys: Range<u16>) -> FakeFile {
    FakeFile(keys.map(|number| (key(1, number), None)).collect())
}

/// Returns `count` adjacent files with `records` keys each, from key 0 on.
fn adjacent(count: u16, records: u16) -> Vec<FakeFile> {
    (0..count).map(|file| values(file * records..(file + 1) * records)).collect()
}

/// Returns the target run of a plan, and the number of records that it takes from each run.
fn summary(plan: &MergePlan<FakeFile>) -> (usize, Vec<u64>) {
    (plan.target_run, plan.inputs.iter().map(|input| FileStats::total(input).records).collect())
}

/// Returns the summary of the next merge. `newer` is written after `older`.
fn next_merge(
    older: Vec<FakeFile>,
    newer: impl IntoIterator<Item = FakeFile>,
    limit: GarbageLimit,
) -> Option<(usize, Vec<u64>)> {
    choose_merge(&build_runs(older.into_iter().chain(newer)), FILE_BYTES, limit)
        .as_ref()
        .map(summary)
}

#[test]
fn each_record_is_assumed_to_overwrite_one_older_value() {
    let old = [values(0..20)];
    let middle = [values(0..5), tombstones(5..8)];
    let new = [values(0..2)];
    // The three tombstones and two values of the middle run, and eight values of the old one.
    assert_eq!(garbage_bytes(&[&old, &middle, &new]), 13.0);
    assert_eq!(garbage_bytes(&[&new, &old]), 2.0);
}

#[test]
fn garbage_is_merged_from_a_ratio_that_depends_on_the_limit_and_the_size_of_the_tree() {
    // The limit, the full files, and the fewest overwrites in the first file that cause a merge.
    for (limit, files, overwrites) in
        [(Normal, 3, 32), (Reduced, 3, 5), (Minimal, 3, 1), (Minimal, 4, 2)]
    {
        let is_due = |count: u16| {
            next_merge(adjacent(files, 32), (count > 0).then(|| values(0..count)), limit).is_some()
        };
        assert_eq!([overwrites - 1, overwrites].map(is_due), [false, true], "{limit:?} {files}");
    }
    let is_due = |records| next_merge(adjacent(1, records), [values(0..1)], Reduced).is_some();
    assert_eq!([31, 32].map(is_due), [true, false], "any garbage counts in a tiny tree");
}

#[test]
fn a_nearly_empty_tree_is_not_merged_in_the_background() {
    let is_due = |records| next_merge(Vec::new(), [tombstones(0..records)], Normal).is_some();
    assert_eq!([1, 2].map(is_due), [false, true]);
}

#[test]
fn too_many_runs_are_reduced_by_merging_those_of_similar_size() {
    let merge = |count| next_merge(adjacent(1, 120), vec![values(0..2); count], Normal);
    assert_eq!([6, 7].map(merge), [None, Some((1, vec![2; 7]))]);
    let large_on_top = [vec![values(0..2); 7], vec![values(0..120)]].concat();
    assert_eq!(next_merge(large_on_top, [], Normal), Some((0, vec![2; 7])));
}

#[test]
fn a_file_that_overlaps_too_much_is_split_before_it_is_merged() {
    let split = |files: u16| {
        let newer = FakeFile([0, files * 32 - 1].map(|number| (key(1, number), None)).into());
        let runs = build_runs(adjacent(files, 32).into_iter().chain([newer]));
        let plan = choose_merge(&runs, FILE_BYTES, Minimal).expect("there are tombstones");
        (summary(&plan), plan.split_keys.concat())
    };
    assert_eq!(split(4), ((0, vec![128, 2]), Vec::new()));
    assert_eq!(split(9), ((1, vec![2]), [key(1, 128), key(1, 256)].concat()));
    // A single file cannot be taken in parts.
    let whole = next_merge(adjacent(1, 200), [tombstones(0..1)], Minimal);
    assert_eq!(whole, Some((0, vec![200, 1])));
}

#[test]
fn a_merge_adds_the_neighbors_that_overlap_the_same_older_files() {
    let neighbors = [0..8, 8..16, 16..24, 31..33].map(tombstones);
    let runs = build_runs(adjacent(2, 32).into_iter().chain(neighbors));
    let plan = choose_merge(&runs, FILE_BYTES, Minimal).expect("there are tombstones");
    assert_eq!(summary(&plan), (0, vec![32, 24]));
    let up_to_the_limit = next_merge(adjacent(1, 500), adjacent(6, 32), Minimal);
    assert_eq!(up_to_the_limit, Some((0, vec![500, 128])));
}

#[test]
fn eight_small_files_are_merged_if_they_fit_into_one_of_twice_the_size_of_each() {
    let is_due = |count: u16, last_records: u16| {
        next_merge(adjacent(count - 1, 1), [values(100..100 + last_records)], Normal).is_some()
    };
    assert_eq!([is_due(7, 1), is_due(8, 7), is_due(8, 8)], [false, true, false]);
    assert_eq!(
        [4, 5].map(|records| next_merge(adjacent(8, records), [], Normal)),
        [Some((0, vec![32])), None]
    );
}

#[test]
fn small_files_are_not_merged_into_one_that_overlaps_too_much() {
    let is_due = |older: Vec<FakeFile>, step: u16| {
        next_merge(older, (0..8).map(|file| values([file * step])), Normal).is_some()
    };
    assert_eq!([18, 19].map(|step| is_due(adjacent(5, 32), step)), [true, false]);
    assert!(is_due(adjacent(1, 500), 70), "one older file is never too much");
}

#[test]
fn a_merge_is_replaced_only_by_one_whose_output_fits() {
    let files = [values(0..32), tombstones(0..22)].into_iter().chain(vec![values(100..132); 8]);
    let runs = build_runs(files);
    let chosen = |spare_bytes| {
        let plan = choose_merge(&runs, FILE_BYTES, Normal).expect("there are too many runs");
        summary(&fit_to_free_space(plan, &runs, FILE_BYTES, spare_bytes)).1
    };
    assert_eq!([9, 10, 256].map(chosen), [vec![32; 8], vec![32, 22], vec![32; 8]]);
}
