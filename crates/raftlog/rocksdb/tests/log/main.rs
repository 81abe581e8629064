//! Tests of the RocksDB Raft log: the conformance suite, and the detection of lost data.

use raftlog_rocksdb::Options;

/// The smallest memtables that RocksDB allows.
const SMALL_OPTIONS: Options =
    Options { cache_bytes: 64 << 10, memtable_bytes: 64 << 10, skips_syncs: false };

/// Tests that lost data is detected.
mod data_loss {
    use std::path::Path;

    use keyedlog::testing::PopulatedLog;
    use raftlog::Fault;
    use raftlog_rocksdb::{Options, RocksdbLog, RocksdbStore};
    use store_rocksdb::testing::truncate_wal_files;

    use crate::SMALL_OPTIONS;

    /// RocksDB silently recovers from a truncated WAL, so the Raft log has to detect the loss.
    #[test]
    fn losing_synced_entries_from_the_wal_is_corruption() {
        for percent in [0, 40, 95] {
            let log = PopulatedLog::new::<RocksdbStore>(&SMALL_OPTIONS);
            let store = log.store_dir();
            truncate_wal_files(&store, percent);
            let Fault::Corrupt { file, what, .. } = log.open_fault::<RocksdbStore>(&SMALL_OPTIONS)
            else {
                panic!("the loss was not detected");
            };
            assert!(what.contains("; replace this member"), "the error lacks advice: {what}");
            assert_eq!(Path::new(&file), store);
        }
        let log = PopulatedLog::new::<RocksdbStore>(&SMALL_OPTIONS);
        truncate_wal_files(&log.store_dir(), 100);
        assert!(RocksdbLog::open(&log.directory, &SMALL_OPTIONS).is_ok(), "no data is missing");
    }

    /// Even without fsync, written entries survive a process exit. It suffices to reopen the log,
    /// because opening fails if entries were lost.
    #[test]
    fn without_fsync_a_process_exit_loses_no_entries() {
        let options = Options { skips_syncs: true, ..SMALL_OPTIONS };
        let log = PopulatedLog::new::<RocksdbStore>(&options);
        assert!(RocksdbLog::open(&log.directory, &options).is_ok());
    }
}

/// Runs the tests that all Raft logs share, on real files.
mod suite {
    use raftlog_rocksdb::RocksdbStore;

    use crate::SMALL_OPTIONS;

    keyedlog::suite!(RocksdbStore, SMALL_OPTIONS);
    keyedlog::power_cuts!(RocksdbStore, SMALL_OPTIONS);
}
