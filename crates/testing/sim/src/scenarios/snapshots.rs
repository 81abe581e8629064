//! Scenarios about members that need a snapshot.

use std::time::Duration;

use units::NodeId;

use super::{Scenario, exactly, fault_free, leader, put};
use crate::parameters::Parameters;

/// Reconnects a partitioned member after the log was trimmed past its position, and waits until it
/// receives a snapshot. Installing that takes `install_time`. Also returns the member's ID.
fn rejoin_after_trim(install_time: Duration) -> (Scenario, u64) {
    let install = exactly(install_time);
    let mut scenario = Scenario::with_parameters(Parameters { install, ..fault_free(3) });
    let lagging = scenario.leader() % 3 + 1;
    scenario.isolate(lagging);
    write_until_trimmed(&mut scenario);
    scenario.heal_network();
    scenario.wait_until("a snapshot arrives", |world| {
        world.checks.tally.iter().any(|(what, _)| what == "snapshot arrives")
    });
    (scenario, lagging)
}

/// Writes until the log is trimmed.
pub(super) fn write_until_trimmed(scenario: &mut Scenario) {
    let trimmed = scenario.count("log trimmed");
    for value in 0..30 {
        scenario.put("a", &value.to_string());
        scenario.run_for(Duration::from_millis(20));
    }
    assert!(scenario.count("log trimmed") > trimmed, "nothing was trimmed");
}

/// Has a follower miss this many puts of 100 bytes, while the leader retains up to 16 KiB of log
/// for it. Returns the number of snapshots that the follower then needs.
fn snapshots_after_missing(puts: usize) -> u64 {
    let mut scenario = Scenario::with_parameters(Parameters { kept_entries: 5, ..fault_free(3) });
    write_until_trimmed(&mut scenario);
    let lagging = scenario.leader() % 3 + 1;
    scenario.crash(lagging);
    for _ in 0..puts {
        scenario.put("a", &"v".repeat(100));
        scenario.run_for(Duration::from_millis(20));
    }
    scenario.restart(lagging);
    scenario.wait_for_catch_up(lagging);
    scenario.count("snapshot sent")
}

#[test]
fn a_follower_needs_a_snapshot_only_if_it_lags_beyond_the_retained_log() {
    assert_eq!([50, 200].map(snapshots_after_missing), [0, 1]);
}

/// If the log were retained only until the snapshot is sent, the entries after the snapshot would
/// be gone by the time it is installed. The member would need another snapshot, and so on for as
/// long as clients write.
#[test]
fn the_leader_retains_its_log_until_a_snapshot_is_installed() {
    let (mut scenario, lagging) = rejoin_after_trim(Duration::from_secs(3));
    write_until_trimmed(&mut scenario);
    scenario.wait_until("it is installed", |world| {
        world.checks.tally.iter().any(|(what, _)| what == "snapshot installed")
    });
    write_until_trimmed(&mut scenario);
    scenario.wait_for_catch_up(lagging);
    assert_eq!(scenario.count("snapshot sent"), 1);
}

/// If an installation takes longer than the log is retained, the member will need another snapshot.
/// The leader must not send it before the first one is installed, because the member could not use
/// it.
#[test]
fn no_second_snapshot_is_sent_while_one_is_being_installed() {
    let (mut scenario, _) = rejoin_after_trim(Duration::from_secs(100));
    scenario.run_for(Duration::from_secs(30));
    for _ in 0..30 {
        write_until_trimmed(&mut scenario);
    }
    assert_eq!(scenario.count("snapshot installed"), 0, "the installation still runs");
    assert_eq!(scenario.count("snapshot sent"), 1);
}

/// Interrupts a snapshot installation after this many calls to the log's disk. The receiver is a
/// deposed leader with uncommitted entries beyond the snapshot's index, which the installation
/// discards.
fn interrupt_install(calls: u64, power_off_permille: u64) -> (Scenario, u64) {
    let install = exactly(Duration::from_secs(1));
    let mut scenario =
        Scenario::with_parameters(Parameters { install, power_off_permille, ..fault_free(3) });
    let lagging = scenario.leader();
    scenario.isolate(lagging);
    for value in 0..60 {
        scenario.send(lagging, put("a", &format!("uncommitted put {value}")));
    }
    scenario
        .wait_until("another leads", |world| leader(world).is_some_and(|id| id != NodeId(lagging)));
    write_until_trimmed(&mut scenario);
    scenario.heal_network();
    scenario.wait_until("a snapshot arrives", |world| {
        world.checks.tally.iter().any(|(what, _)| what == "snapshot arrives")
    });
    scenario.run_for(Duration::from_millis(900));
    scenario.cut_power_after(lagging, calls);
    scenario.wait_until("it is being installed", |world| {
        world.checks.tally.iter().any(|(what, _)| what == "snapshot installed")
    });
    scenario.run_due_events();
    (scenario, lagging)
}

/// A snapshot installation can be interrupted at any point, by a power failure or by the death of
/// the process. The next startup must finish it. This includes a crash after the log has renamed
/// its files, and before the member has reported the installation.
#[test]
fn a_restart_finishes_a_snapshot_installation_interrupted_at_any_point() {
    let mut interrupted = 0;
    for (calls, power_off_permille) in (0..10).flat_map(|calls| [(calls, 0), (calls, 1_000)]) {
        let (mut scenario, lagging) = interrupt_install(calls, power_off_permille);
        if scenario.0.running(NodeId(lagging)).is_none() {
            interrupted += 1;
            scenario.restart(lagging);
            scenario.wait_for_catch_up(lagging);
        }
    }
    assert!(interrupted > 10, "only {interrupted} were cut short");
}
