//! Tests that the storage engines share, in addition to the `backend` contract suite.
//!
//! ```text
//! backend::suite!(Subject::new(open));
//! home::killed_processes!(open);      kills a process while it writes and replaces data
//! home::full_disks!(open);            fills up a real file system
//! home::power_cuts!(open, may_fail_to_open: false);   cuts the power at every sync
//! home::contents!(open);              replaces the database while views read it
//! ```
//!
//! Each macro takes a function that opens an engine in a directory. A failed test panics.

mod contents;
mod copies;
mod full_disks;
mod killed;
mod power_cuts;
mod subject;

pub use contents::{
    RECORDS, a_replaced_database_is_deleted_after_its_last_view, a_view_keeps_the_files_locked,
    count_records, populated_directory, reported_corrupt_file,
};
pub use copies::crash;
pub use full_disks::{
    RecordSource, TmpfsDisk, a_defragmentation_on_a_full_disk_changes_nothing,
    a_replacement_on_a_full_disk_keeps_the_old_data, a_write_to_a_full_disk_stops_the_engine,
    assert_records_exist, put,
};
pub use killed::{
    a_killed_defragmentation_loses_nothing, a_killed_process_keeps_all_synced_batches,
    a_killed_replacement_leaves_the_old_or_the_new_data,
};
pub use power_cuts::{EngineHistory, incompressible_value};
pub use subject::{OpenEngineFn, Subject};

/// Defines tests that kill a process while it uses the engine. Invoke this in a module of its own,
/// at the top level of a test binary.
#[macro_export]
macro_rules! killed_processes {
    ($open:expr) => {
        $crate::killed_processes!($open;
            a_killed_process_keeps_all_synced_batches
            a_killed_defragmentation_loses_nothing
            a_killed_replacement_leaves_the_old_or_the_new_data
        );
    };
    ($open:expr; $($case:ident)+) => {
        $(
            #[test]
            fn $case() {
                $crate::testing::$case(concat!(module_path!(), "::", stringify!($case)), &$open);
            }
        )+
    };
}

/// Defines tests on a full disk, for engines that stop when a write or a sync runs out of space.
#[macro_export]
macro_rules! full_disks {
    ($open:expr) => {
        $crate::full_disks!($open;
            a_write_to_a_full_disk_stops_the_engine
            a_replacement_on_a_full_disk_keeps_the_old_data
            a_defragmentation_on_a_full_disk_changes_nothing
        );
    };
    ($open:expr; $($case:ident)+) => {
        $(
            #[test]
            fn $case() {
                $crate::testing::$case(&$crate::testing::TmpfsDisk::mount(), &$open);
            }
        )+
    };
}

/// Defines a test that simulates a power cut at the engine's syncs. If `may_fail_to_open` is true,
/// the engine may afterwards report corruption instead of opening. The calling crate must depend on
/// `powercut`.
#[macro_export]
macro_rules! power_cuts {
    ($open:expr, may_fail_to_open: $may_fail_to_open:expr) => {
        #[test]
        fn power_cuts_never_silently_lose_a_synced_batch() {
            let disk = powercut::Disk::temporary();
            let directory = disk.path().join("member/engine");
            disk.record();
            let syncs = || disk.syncs();
            let history = $crate::testing::EngineHistory::record(&$open, &directory, &syncs);
            let crash = |engine| disk.crash(powercut::LOSE_ALL, || drop(engine));
            powercut::check_recovery(&disk, |cut| {
                match history.check(&$open, &directory, cut.image.syncs, &crash) {
                    Ok(()) => Ok(()),
                    Err(backend::Fault::Corrupt { what, .. }) if $may_fail_to_open => Err(what),
                    Err(fault) => panic!("{fault}"),
                }
            });
        }
    };
}

/// Defines tests for views that are still in use after the database is replaced or the engine is
/// closed. The tests are for engines whose views keep the files locked.
#[macro_export]
macro_rules! contents {
    ($open:expr) => {
        #[test]
        fn a_replaced_database_is_deleted_after_its_last_view() {
            $crate::testing::a_replaced_database_is_deleted_after_its_last_view(&$open);
        }

        #[test]
        fn a_view_keeps_the_files_locked() {
            $crate::testing::a_view_keeps_the_files_locked(&$open);
        }
    };
}
