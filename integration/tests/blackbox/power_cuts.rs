//! Power cuts under the real programs. Each scenario runs once on a disk that takes an image at
//! every sync. The programs then continue from what a power cut leaves of each image.

mod members;
mod site;
mod tools;

use std::path::Path;

use powercut::Disk;

use self::site::Outcome;

type Scenario = fn(&Disk) -> Outcome;

fn survives(scenario: impl FnOnce(&Disk) -> Outcome) {
    let disk = Disk::temporary();
    println!("{} power cuts", scenario(&disk).unwrap_or_else(|failure| panic!("{failure}")));
}

#[test]
fn a_first_start_keeps_its_writes() {
    survives(members::first_start);
}

#[test]
fn a_first_start_with_other_flags_keeps_its_writes() {
    survives(|disk| {
        let wal_dir = format!("--wal-dir={}", disk.path().join("logs/of/m0").display());
        members::first_start_with(disk, &[&wal_dir])
    });
}

#[test]
fn a_first_start_with_optional_engines_keeps_its_writes() {
    survives(|disk| members::first_start_with(disk, &["--backend=redb"]));
    survives(|disk| members::first_start_with(disk, &["--raft-log=rocksdb", "--backend=rocksdb"]));
}

#[test]
fn flushes_merges_and_trims_lose_nothing() {
    survives(members::flush_merge_and_trim);
}

#[test]
fn the_installation_of_a_snapshot_is_completed() {
    survives(members::install_snapshot);
}

#[test]
fn a_leader_that_trims_the_log_that_it_kept_for_a_follower_loses_nothing() {
    survives(members::keep_log_for_follower);
}

#[test]
fn repairs_are_completed() {
    survives(members::repair);
}

#[test]
fn a_conversion_from_etcd_is_completed() {
    survives(members::convert_from_etcd);
}

#[test]
fn a_conversion_for_etcd_in_place_can_be_repeated() {
    survives(tools::convert_in_place);
}

#[test]
fn a_conversion_to_a_new_directory_can_be_repeated() {
    survives(tools::convert_for_etcd);
    survives(tools::convert_for_etcdd);
}

#[test]
fn a_restore_can_be_repeated() {
    survives(tools::restore);
}

#[test]
fn saved_backups_can_be_restored_and_continued() {
    survives(tools::back_up);
}

#[test]
fn a_snapshot_file_is_replaced_completely_or_not_at_all() {
    survives(tools::save_snapshots);
}

/// The disk ignores the syncs of one kind of path, as if the program did not have them.
#[test]
fn each_removed_sync_is_found() {
    type Paths = fn(&Path) -> bool;
    fn has_extension(path: &Path, extension: &str) -> bool {
        path.extension().is_some_and(|found| found == extension)
    }
    let removals: [(&str, Paths, Scenario); _] = [
        ("the log's segments", |path| has_extension(path, "wal"), members::first_start),
        ("the data directory", |path| path.ends_with("m0"), members::first_start),
        ("the engine's marker", |path| path.ends_with("engine.next"), members::first_start),
        ("the pointer to the list of files", |path| path.ends_with("next"), members::first_start),
        ("the engine's files", |path| path.with_file_name("").ends_with("tables"), tools::restore),
        ("a backup's files", |path| has_extension(path, "part"), tools::back_up),
    ];
    for (name, paths, scenario) in removals {
        let disk = Disk::temporary();
        disk.ignore_syncs(paths);
        println!("without the syncs of {name}: {}", scenario(&disk).expect_err(name));
    }
}
