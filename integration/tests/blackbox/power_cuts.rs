//! Tests the real binaries against power cuts. Each scenario runs once on a simulated disk that
//! records an image at every fsync. The binaries then restart from what a power cut would leave of
//! each image.

mod members;
mod site;
mod tools;

use std::path::Path;

use powercut::Disk;

use self::site::ScenarioResult;

type Scenario = fn(&Disk) -> ScenarioResult;

fn run_scenario(scenario: impl FnOnce(&Disk) -> ScenarioResult) {
    let disk = Disk::temporary();
    println!("{} power cuts", scenario(&disk).unwrap_or_else(|failure| panic!("{failure}")));
}

#[test]
fn a_first_start_keeps_its_writes() {
    run_scenario(members::first_start);
}

#[test]
fn a_first_start_with_a_separate_wal_directory_keeps_its_writes() {
    run_scenario(|disk| {
        let wal_dir = format!("--wal-dir={}", disk.path().join("logs/of/m0").display());
        members::first_start_with(disk, &[&wal_dir])
    });
}

#[test]
fn a_first_start_with_optional_engines_keeps_its_writes() {
    run_scenario(|disk| members::first_start_with(disk, &["--backend=redb"]));
    run_scenario(|disk| {
        members::first_start_with(disk, &["--raft-log=rocksdb", "--backend=rocksdb"])
    });
}

#[test]
fn flushes_merges_and_trims_lose_nothing() {
    run_scenario(members::flush_merge_and_trim);
}

#[test]
fn the_installation_of_a_snapshot_is_completed() {
    run_scenario(members::install_snapshot);
}

#[test]
fn trimming_a_log_that_was_retained_for_a_follower_loses_nothing() {
    run_scenario(members::keep_log_for_follower);
}

#[test]
fn repairs_are_completed() {
    run_scenario(members::repair);
}

#[test]
fn a_conversion_from_etcd_is_completed() {
    run_scenario(members::convert_from_etcd);
}

#[test]
fn an_in_place_conversion_to_etcd_can_be_retried() {
    run_scenario(tools::convert_in_place);
}

#[test]
fn a_conversion_to_a_new_directory_can_be_retried() {
    run_scenario(tools::convert_to_etcd);
    run_scenario(tools::convert_to_etcdd);
}

#[test]
fn a_restore_can_be_retried() {
    run_scenario(tools::restore);
}

#[test]
fn saved_backups_can_be_restored_and_continued() {
    run_scenario(tools::back_up);
}

#[test]
fn a_snapshot_file_is_replaced_completely_or_not_at_all() {
    run_scenario(tools::save_snapshots);
}

/// Tests the scenarios themselves. The disk ignores the fsyncs of one kind of path, as if the code
/// had omitted them, and the scenario must then fail.
#[test]
fn the_scenarios_detect_each_missing_fsync() {
    type PathFilter = fn(&Path) -> bool;
    fn has_extension(path: &Path, extension: &str) -> bool {
        path.extension().is_some_and(|found| found == extension)
    }
    let removals: [(&str, PathFilter, Scenario); _] = [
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
