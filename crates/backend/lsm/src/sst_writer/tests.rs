//! Tests where the writer starts a new file, and how it lays out and syncs each one.

use lsm_tree::ValueType;
use tempfile::TempDir;

use super::*;
use crate::runs::FileSummary;
use crate::tree::tests::tree_setup;

fn empty_dir() -> (TempDir, Arc<TreeDir>) {
    let temp_dir = TempDir::new().unwrap();
    let (dir, _) = tree_setup(temp_dir.path(), u64::MAX, || u64::MAX);
    fs::create_dir_all(dir.sst_dir()).unwrap();
    (temp_dir, dir)
}

/// Returns records of 1 KiB in table 1. Each value starts with `zero_bytes` zeros, and the rest is
/// incompressible.
fn records(count: u16, zero_bytes: usize) -> impl Iterator<Item = InternalValue> {
    (0..count).map(move |number| {
        let mut value = [0; 1_021];
        fastrand::Rng::with_seed(number.into()).fill(&mut value[zero_bytes..]);
        let [high, low] = number.to_be_bytes();
        InternalValue::from_components([1, high, low], value, 0, ValueType::Value)
    })
}

fn write_all(
    mut writer: SstWriter<'_>,
    records: impl Iterator<Item = InternalValue>,
) -> Vec<SstFile> {
    records.for_each(|record| writer.push(record).unwrap());
    writer.finish().unwrap()
}

#[test]
fn a_file_ends_at_its_size_and_before_a_split_key() {
    let (_temp_dir, dir) = empty_dir();
    // The size is checked after every 64 records.
    let writer = SstWriter::new(&dir, 100 << 10, &[&[1, 0, 200]]);
    let files = write_all(writer, records(300, 0));
    assert_eq!(Vec::from_iter(files.iter().map(|file| file.stats().records)), [128, 72, 100]);
}

#[test]
fn a_block_holds_four_kibibytes() {
    let (_temp_dir, dir) = empty_dir();
    let files = write_all(SstWriter::new(&dir, u64::MAX, &[]), records(100, 0));
    assert_eq!(files[0].metadata.data_block_count, 25);
}

#[test]
fn a_file_is_compressed_if_that_saves_a_quarter() {
    let compression = |zero_bytes| choose_compression(&Vec::from_iter(records(64, zero_bytes)));
    assert_eq!([200, 320].map(compression), [CompressionType::None, CompressionType::Lz4]);
}

#[test]
fn an_index_partition_covers_many_keys_even_if_they_are_long() {
    let partition = |key_bytes: usize| {
        let record = InternalValue::from_components(vec![1; key_bytes], [], 0, ValueType::Value);
        partition_bytes(&vec![record; 3])
    };
    assert_eq!([10, 1_000].map(partition), [4_096, 32_000]);
}

#[test]
fn a_background_job_syncs_in_smaller_increments() {
    for (syncs_often, expected_syncs) in [(false, 2), (true, 40)] {
        let (_temp_dir, dir) = empty_dir();
        let mut writer = SstWriter::new(&dir, u64::MAX, &[]);
        writer.syncs_often = syncs_often;
        let mut synced_sizes = Vec::from_iter(records(40 * 64, 0).map(|record| {
            writer.push(record).unwrap();
            writer.current.as_ref().map_or(0, |file| file.synced_bytes)
        }));
        synced_sizes.dedup();
        assert_eq!(synced_sizes[1..].len(), expected_syncs);
    }
}

#[test]
fn a_file_is_rejected_if_later_sequence_numbers_could_overflow() {
    let (_temp_dir, dir) = empty_dir();
    for (base_seqno, is_valid) in [(1 << 62, true), ((1 << 62) + 1, false)] {
        let file = write_all(SstWriter::new(&dir, u64::MAX, &[]), records(1, 0)).remove(0);
        let opened = dir.new_file_with_id(file.id()).open(file.checksum(), base_seqno);
        assert_eq!(opened.is_ok(), is_valid);
    }
}
