//! Scenarios about members that need a snapshot.

use std::time::Duration;

use units::NodeId;

use super::{Story, calm, exactly, leader, put};
use crate::parameters::Parameters;

/// A disconnected member returns after the log was trimmed behind its position. It receives a
/// snapshot, and needs this long to install it. Meanwhile the others continue.
fn comes_back(installs_in: Duration) -> (Story, u64) {
    let install = exactly(installs_in);
    let mut story = Story::like(Parameters { install, ..calm(3) });
    let late = story.leader() % 3 + 1;
    story.cut_off(late);
    goes_on(&mut story);
    story.mend();
    story.until("a snapshot arrives", |world| {
        world.checks.tally.iter().any(|(what, _)| what == "snapshot arrives")
    });
    (story, late)
}

/// Writes until the log is trimmed.
pub(super) fn goes_on(story: &mut Story) {
    let trimmed = story.count("log trimmed");
    for value in 0..30 {
        story.put("a", &value.to_string());
        story.passes(Duration::from_millis(20));
    }
    assert!(story.count("log trimmed") > trimmed, "nothing was trimmed");
}

/// A follower misses so many puts of 100 bytes, while the leader may keep 16 KiB of log for it.
/// Returns the number of snapshots that it then needs.
fn snapshots_after_missing(puts: usize) -> u64 {
    let mut story = Story::like(Parameters { kept_entries: 5, ..calm(3) });
    goes_on(&mut story);
    let late = story.leader() % 3 + 1;
    story.crash(late);
    for _ in 0..puts {
        story.put("a", &"v".repeat(100));
        story.passes(Duration::from_millis(20));
    }
    story.restart(late);
    story.catches_up(late);
    story.count("snapshot sent")
}

#[test]
fn a_follower_needs_a_snapshot_only_beyond_the_log_that_is_kept_for_it() {
    assert_eq!([50, 200].map(snapshots_after_missing), [0, 1]);
}

/// The log must be kept until a snapshot is installed. If it were kept only until the snapshot is
/// sent, the entries after the snapshot would be missing when it is installed. The member would
/// need the next snapshot, and so on as long as clients write.
#[test]
fn the_log_stays_until_a_snapshot_is_installed() {
    let (mut story, late) = comes_back(Duration::from_secs(3));
    goes_on(&mut story);
    story.until("it is installed", |world| {
        world.checks.tally.iter().any(|(what, _)| what == "snapshot installed")
    });
    goes_on(&mut story);
    story.catches_up(late);
    assert_eq!(story.count("snapshot sent"), 1);
}

/// If an installation takes longer than the log is kept, the member will need another snapshot. The
/// leader must not send it before the first one is installed, because the member could not use it.
#[test]
fn a_member_that_installs_a_snapshot_is_sent_no_other_one() {
    let (mut story, _) = comes_back(Duration::from_secs(100));
    story.passes(Duration::from_secs(30));
    for _ in 0..30 {
        goes_on(&mut story);
    }
    assert_eq!(story.count("snapshot installed"), 0, "the installation still runs");
    assert_eq!(story.count("snapshot sent"), 1);
}

/// A former leader has entries that were never committed, more than the others' snapshot covers.
/// Installing the snapshot discards them. The installation is interrupted after this many calls to
/// the log's disk.
fn installs_until(calls: u64, power_off_permille: u64) -> (Story, u64) {
    let install = exactly(Duration::from_secs(1));
    let mut story = Story::like(Parameters { install, power_off_permille, ..calm(3) });
    let late = story.leader();
    story.cut_off(late);
    for value in 0..60 {
        story.asks(late, put("a", &format!("uncommitted put {value}")));
    }
    story.until("another leads", |world| leader(world).is_some_and(|id| id != NodeId(late)));
    goes_on(&mut story);
    story.mend();
    story.until("a snapshot arrives", |world| {
        world.checks.tally.iter().any(|(what, _)| what == "snapshot arrives")
    });
    story.passes(Duration::from_millis(900));
    story.power_fails_after(late, calls);
    story.until("it is being installed", |world| {
        world.checks.tally.iter().any(|(what, _)| what == "snapshot installed")
    });
    story.settles();
    (story, late)
}

/// The installation of a snapshot can be interrupted at any point, by a power failure or by the end
/// of the process. The next start must finish it. This includes a crash after the log has renamed
/// its files and before the member has reported the installation.
#[test]
fn a_restart_finishes_a_snapshot_installation_interrupted_at_any_point() {
    let mut cut_short = 0;
    for (calls, power_off_permille) in (0..10).flat_map(|calls| [(calls, 0), (calls, 1_000)]) {
        let (mut story, late) = installs_until(calls, power_off_permille);
        if story.0.running(NodeId(late)).is_none() {
            cut_short += 1;
            story.restart(late);
            story.catches_up(late);
        }
    }
    assert!(cut_short > 10, "only {cut_short} were cut short");
}
