//! Tests that the storage engines share, in addition to the `backend` contract suite.
//!
//! ```text
//! backend::suite!(Subject::new(open));
//! home::killed_processes!(open);      kills a process while it writes and replaces data
//! home::full_disks!(open);            fills up a real file system
//! home::power_cuts!(open, may_refuse: false);   cuts the power at every sync
//! home::contents!(open);              replaces the database while views read it
//! ```
//!
//! Each macro takes a function that opens an engine in a directory. A failed test panics.

mod contents;
mod copies;
#[cfg(target_os = "linux")]
mod full_disks;
mod killed;
mod power_cuts;
mod subject;

pub use contents::{
    RECORDS, a_replaced_content_stays_for_its_views_and_goes_with_them,
    a_view_keeps_the_lock_of_its_files, count_records, populated_directory, reported_corrupt_file,
};
pub use copies::crash;
#[cfg(target_os = "linux")]
pub use full_disks::{
    RecordSource, TmpfsDisk, a_defragmentation_without_room_changes_nothing,
    a_replacement_without_room_leaves_the_old_content, a_write_without_room_ends_the_engine,
    assert_records_exist, put,
};
pub use killed::{
    a_killed_defragmentation_loses_nothing, a_killed_process_leaves_a_prefix,
    a_killed_process_leaves_the_old_content_or_the_new,
};
pub use power_cuts::{EngineHistory, incompressible_value};
pub use subject::{OpenEngineFn, Subject};

/// Defines tests that kill a process while it uses the engine. Invoke this in a module of its own,
/// at the top level of a test binary.
#[macro_export]
macro_rules! killed_processes {
    ($open:expr) => {
        $crate::killed_processes!($open;
            a_killed_process_leaves_a_prefix
            a_killed_defragmentation_loses_nothing
            a_killed_process_leaves_the_old_content_or_the_new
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
            a_write_without_room_ends_the_engine
            a_replacement_without_room_leaves_the_old_content
            a_defragmentation_without_room_changes_nothing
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

/// Defines a test that simulates a power cut at the engine's syncs. If `may_refuse` is true, the
/// engine may afterwards report corruption instead of opening. The calling crate must depend on
/// `powercut`.
#[macro_export]
macro_rules! power_cuts {
    ($open:expr, may_refuse: $may_refuse:expr) => {
        #[test]
        fn power_cuts_lose_no_synced_batch_without_notice() {
            let disk = powercut::Disk::temporary();
            let directory = disk.path().join("member/engine");
            disk.record();
            let syncs = || disk.syncs();
            let history = $crate::testing::EngineHistory::record(&$open, &directory, &syncs);
            let crash = |engine| disk.crash(powercut::LOSE_ALL, || drop(engine));
            powercut::check_recovery(&disk, |cut| {
                match history.check(&$open, &directory, cut.image.syncs, &crash) {
                    Ok(()) => Ok(()),
                    Err(backend::Fault::Corrupt { what, .. }) if $may_refuse => Err(what),
                    Err(fault) => panic!("{fault}"),
                }
            });
        }
    };
}

/// Defines tests for views (read snapshots) that are still in use after the database is replaced or
/// the engine is closed. The tests are for engines whose views keep the files locked.
#[macro_export]
macro_rules! contents {
    ($open:expr) => {
        #[test]
        fn a_replaced_content_stays_for_its_views_and_goes_with_them() {
            $crate::testing::a_replaced_content_stays_for_its_views_and_goes_with_them(&$open);
        }

        #[test]
        fn a_view_keeps_the_lock_of_its_files() {
            $crate::testing::a_view_keeps_the_lock_of_its_files(&$open);
        }
    };
}
