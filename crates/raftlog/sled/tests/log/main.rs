//! Tests of the `sled` Raft log: the conformance suite, and the detection of lost data.

use raftlog_sled::{Options, PowerFailure};

const OPTIONS: Options =
    Options { cache_bytes: 1 << 20, power_failure: PowerFailure::MayCostTheLog };

/// Tests that lost data is detected.
mod data_loss {
    use std::fs;
    use std::path::Path;

    use keyedlog::testing::PopulatedLog;
    use raftlog::Fault;
    use raftlog_sled::SledStore;

    use crate::OPTIONS;

    /// `sled` silently recovers from a truncated file, so the Raft log has to detect the loss.
    #[test]
    fn losing_synced_entries_from_the_sled_log_is_corruption() {
        for percent in [0, 40, 60] {
            let populated = PopulatedLog::new::<SledStore>(&OPTIONS);
            let store = populated.store_dir();
            for name in fs::read_dir(&store).expect("the directory exists") {
                let path = name.expect("the directory is readable").path();
                if path.file_name().is_some_and(|name| name.to_string_lossy().starts_with("snap")) {
                    fs::remove_file(path).expect("the file exists");
                }
            }
            let log = fs::read(store.join("db")).expect("the file exists");
            let end = log.iter().rposition(|byte| *byte != 0).expect("the log is not empty");
            fs::write(store.join("db"), &log[..end * percent / 100]).expect("the file is writable");
            let Fault::Corrupt { file, what, .. } = populated.open_fault::<SledStore>(&OPTIONS)
            else {
                panic!("the loss was not detected");
            };
            assert!(what.contains("; replace this member"), "the error lacks advice: {what}");
            assert_eq!(Path::new(&file), store);
        }
    }
}

/// Runs the tests that all Raft logs share, on real files.
mod suite {
    use raftlog_sled::SledStore;

    use crate::OPTIONS;

    keyedlog::suite!(SledStore, OPTIONS);
    keyedlog::power_cuts!(SledStore, OPTIONS);
}
