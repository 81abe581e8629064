//! Tests of the log in RocksDB: the suite, and this crate's own guarantees.

use raftlog_rocksdb::Options;

/// The smallest memtables that RocksDB allows.
const SMALL: Options =
    Options { cache_bytes: 64 << 10, memtable_bytes: 64 << 10, skips_syncs: false };

/// Missing data is detected.
mod directories {
    use std::path::Path;

    use keyedlog::testing::Filled;
    use raftlog::Fault;
    use raftlog_rocksdb::{Options, RocksdbLog, RocksdbStore};
    use store_rocksdb::testing::truncate_wal_files;

    use crate::SMALL;

    /// RocksDB itself would silently continue with the remaining data.
    #[test]
    fn a_journal_that_lost_what_was_synced_is_damage() {
        for part in [0, 40, 95] {
            let filled = Filled::new::<RocksdbStore>(&SMALL);
            let store = filled.files();
            truncate_wal_files(&store, part);
            let Fault::Corrupt { file, what, .. } = filled.fault::<RocksdbStore>(&SMALL) else {
                panic!("the loss was not detected");
            };
            assert!(what.contains("; replace this member"), "the text lacks advice: {what}");
            assert_eq!(Path::new(&file), store);
        }
        let filled = Filled::new::<RocksdbStore>(&SMALL);
        truncate_wal_files(&filled.files(), 100);
        assert!(RocksdbLog::open(&filled.directory, &SMALL).is_ok(), "no data is missing");
    }

    /// A process that ends without syncs loses nothing. The log would detect a loss and fail to
    /// open.
    #[test]
    fn the_end_of_a_process_costs_nothing_that_was_not_synced() {
        let options = Options { skips_syncs: true, ..SMALL };
        let filled = Filled::new::<RocksdbStore>(&options);
        assert!(RocksdbLog::open(&filled.directory, &options).is_ok());
    }
}

/// Runs the suite of all logs on real files.
mod suite {
    use raftlog_rocksdb::RocksdbStore;

    use crate::SMALL;

    keyedlog::suite!(RocksdbStore, SMALL);
    keyedlog::power_cuts!(RocksdbStore, SMALL);
}
