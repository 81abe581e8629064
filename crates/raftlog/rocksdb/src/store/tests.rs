//! Tests which SST files a trim deletes immediately, and which it keeps.

use keyedlog::KeyValueStore;
use rocksdb::CompactOptions;
use tempfile::TempDir;

use super::*;

const SMALL_OPTIONS: Options =
    Options { cache_bytes: 64 << 10, memtable_bytes: 64 << 10, skips_syncs: false };

/// Returns an entry key that ends with this number.
fn key(number: u32) -> EntryKey {
    let mut key = [0xff; size_of::<EntryKey>()];
    let at = key.len() - size_of::<u32>();
    key[at..].copy_from_slice(&number.to_be_bytes());
    key
}

/// Creates a store with ten keys in a single SST file below level 0.
fn store_with_one_file() -> (TempDir, RocksdbStore) {
    let temp_dir = tempfile::tempdir().expect("creates a temporary directory");
    let store = RocksdbStore::create(temp_dir.path(), &SMALL_OPTIONS).expect("creates the store");
    let puts = (0..10).map(|number| (key(number).to_vec(), vec![7])).collect();
    store.write(WriteGroup { puts, deleted: None }).expect("writes");
    store.database.flush().expect("flushes");
    let mut options = CompactOptions::default();
    // Force a rewrite. Otherwise RocksDB at most moves a file that has nothing to drop.
    options.set_bottommost_level_compaction(rocksdb::BottommostLevelCompaction::Force);
    store.database.compact_range_opt(None::<&[u8]>, None::<&[u8]>, &options);
    let files = store.database.live_files().expect("lists the SST files");
    assert!(matches!(&*files, [file] if file.level > 0), "one file below level 0");
    (temp_dir, store)
}

fn files(store: &RocksdbStore) -> usize {
    store.database.live_files().expect("lists the SST files").len()
}

#[test]
fn a_file_whose_last_key_is_retained_is_not_deleted() {
    let (_temp_dir, store) = store_with_one_file();
    store.remove(key(0)..key(9)).expect("removes the keys");
    assert_eq!(store.get(&key(8)), Ok(None));
    assert_eq!(store.get(&key(9)), Ok(Some(vec![7])), "the first key after the range is kept");
    assert_eq!(files(&store), 1);
}

#[test]
fn a_fully_trimmed_file_is_deleted_immediately() {
    let (_temp_dir, store) = store_with_one_file();
    store.remove(key(0)..key(10)).expect("removes the keys");
    assert_eq!(store.get(&key(9)), Ok(None));
    assert_eq!(files(&store), 0);
}

#[test]
fn predecessor_borrows_across_bytes() {
    assert_eq!(predecessor(key(1)), key(0));
    assert_eq!(predecessor(key(0x0200)), key(0x01ff));
    assert_eq!(predecessor(key(0x0100_0000)), key(0x00ff_ffff));
}
