//! Scenarios about healed clusters.

use std::time::Duration;

use node::{Event, Intake};
use proto::etcdserverpb::LeaseGrantRequest;
use state::Command;
use units::NodeId;

use super::{Story, calm, exactly, put, with_reports};
use crate::parameters::Parameters;
use crate::part::ConsensusPart;
use crate::world::WorldEvent;

fn grant() -> Command {
    let lease_grant = Some(LeaseGrantRequest { id: 7, ttl: 2 });
    Command { lease_grant, ..Command::default() }
}

/// A pause ends at the moment at which the world is healed. An event that reports a full disk was
/// waiting for its end, and must not undo the healing. So events that are due are executed before
/// the healing.
#[test]
fn a_fault_that_a_pause_delays_does_not_undo_the_healing() {
    let mut story = Story::of(1);
    let (node, pause) = (NodeId(1), Duration::from_millis(500));
    story.pause(1, pause);
    let end = story.0.now + pause;
    // Another event happens at that moment, and comes first.
    story.0.at(end, WorldEvent::Fault);
    story.0.members.get_mut(&node).expect("the member exists").disk.fill();
    story.sound(|world| world.send_to_node(node, Event::Intake(Intake::Closed)));
    story.until("the pause ends", |world| world.now == end);
    story.heals();
    story.0.quiet = true;
    story.put("a", "there is room");
}

/// A clock is set back by two minutes. The member's timers do not fire until the clock has reached
/// its former time again. So a lease would not end within the time in which a healed cluster must
/// finish its work. For this reason, healing also corrects the clocks.
#[test]
fn leases_expire_after_a_clock_was_set_back_by_minutes() {
    let mut story = Story::like(Parameters { leases_end: true, ..calm(1) });
    story.passes(Duration::from_secs(1));
    story.command(grant());
    let now = story.0.now;
    let member = story.0.members.get_mut(&NodeId(1)).expect("the member exists");
    member.clock.back(now, Duration::from_secs(120));
    story.heals();
    assert!(story.0.checks.model.leases.is_empty(), "the lease is still there");
}

/// Syncs are slow, entries are sent one by one, and clients have sent many requests for which they
/// do not wait any more. Finishing these may take minutes. A healed cluster has this time as long
/// as it makes progress.
#[test]
fn a_healed_cluster_has_time_for_its_backlog_while_it_makes_progress() {
    let sync = exactly(Duration::from_millis(300));
    let slow = Parameters { sync, message_bytes: 64, inflight_messages: 1, ..calm(3) };
    let mut story = Story::like(Parameters { leases_end: true, ..slow });
    let leader = story.leader();
    for value in 0..250 {
        story.asks(leader, put("a", &value.to_string()));
    }
    story.asks(leader, grant());
    story.heals();
}

/// A follower lacks many entries, receives them one by one, and syncs slowly. It needs more than a
/// minute, in which nothing is committed. Each entry that it applies counts as progress.
#[test]
fn a_healed_cluster_has_time_for_a_follower_that_catches_up() {
    let sync = exactly(Duration::from_millis(300));
    let base = with_reports(ConsensusPart::Raft, 3);
    let slow = Parameters { sync, message_bytes: 64, inflight_messages: 1, ..base };
    let mut story = Story::like(slow);
    let follower = story.leader() % 3 + 1;
    story.cut_off(follower);
    for value in 0..250 {
        // The value fills a message.
        story.put("a", &format!("{value:064}"));
    }
    let begun = story.0.now;
    story.heals();
    let took = story.0.now.since(begun);
    assert!(took > Duration::from_secs(70), "the follower caught up in only {took:?}");
}

/// After a failed sync, the page cache shows data that is not on the disk. A later sync succeeds
/// without writing it. A member that restarts and trusts the cache would commit this data, and lose
/// it when the power fails. So a start writes the data again.
#[test]
fn a_restart_after_a_failed_sync_persists_the_cached_entries() {
    let mut story = Story::of(1);
    for round in 0..5 {
        story.put("a", "first");
        story.sync_fails(1);
        story.asks(1, put("a", &format!("second {round}")));
        story.ends(1);
        // The process died, so the page cache is unchanged.
        story.restart(1);
        story.leader();
        story.catches_up(1);
        story.crash(1);
        story.restart(1);
        story.leader();
    }
}
