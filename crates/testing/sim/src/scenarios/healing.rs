//! Scenarios for the healing phase of a run (`world/healing.rs`).

use std::time::Duration;

use node::{Event, Intake};
use proto::etcdserverpb::LeaseGrantRequest;
use state::Command;
use units::NodeId;

use super::{Scenario, exactly, fault_free, put, with_peer_down_reports};
use crate::consensus_kind::ConsensusKind;
use crate::parameters::Parameters;
use crate::world::WorldEvent;

fn grant() -> Command {
    let lease_grant = Some(LeaseGrantRequest { id: 7, ttl: 2 });
    Command { lease_grant, ..Command::default() }
}

/// A pause ends at the very moment of healing. An event that reports a full disk was deferred by
/// that pause, and must not undo the healing. So events that are due run before the healing.
#[test]
fn a_fault_delayed_by_a_pause_does_not_outlast_healing() {
    let mut scenario = Scenario::new(1);
    let node = NodeId(1);
    let pause = Duration::from_millis(500);
    scenario.pause(1, pause);
    let end = scenario.0.now + pause;
    // Another event happens at that moment, and comes first.
    scenario.0.schedule_at(end, WorldEvent::Fault);
    scenario.0.members.get_mut(&node).expect("the member exists").disk.fill();
    scenario.expect_ok(|world| world.send_to_node(node, Event::Intake(Intake::Closed)));
    scenario.wait_until("the pause ends", |world| world.now == end);
    scenario.finish_without_faults();
    scenario.0.clients_stopped = true;
    scenario.put("a", "there is room");
}

/// A clock is set back by two minutes. The member's timers do not fire until the clock has reached
/// its earlier time again, so a lease would not expire before the liveness deadline. For this
/// reason, healing also corrects the clocks.
#[test]
fn leases_expire_after_a_clock_was_set_back_by_minutes() {
    let mut scenario =
        Scenario::with_parameters(Parameters { awaits_lease_expiry: true, ..fault_free(1) });
    scenario.run_for(Duration::from_secs(1));
    scenario.execute(grant());
    let now = scenario.0.now;
    let member = scenario.0.members.get_mut(&NodeId(1)).expect("the member exists");
    member.clock.jump_back(now, Duration::from_secs(120));
    scenario.finish_without_faults();
    assert!(scenario.0.checks.model.leases.is_empty(), "the lease is still there");
}

/// Syncs are slow, entries are sent one by one, and clients have abandoned many requests. Finishing
/// these may take minutes. The liveness check allows that as long as the cluster makes progress.
#[test]
fn the_liveness_check_waits_for_a_backlog_that_makes_progress() {
    let sync = exactly(Duration::from_millis(300));
    let slow = Parameters { sync, message_bytes: 64, inflight_messages: 1, ..fault_free(3) };
    let mut scenario = Scenario::with_parameters(Parameters { awaits_lease_expiry: true, ..slow });
    let leader = scenario.leader();
    for value in 0..250 {
        scenario.send(leader, put("a", &value.to_string()));
    }
    scenario.send(leader, grant());
    scenario.finish_without_faults();
}

/// A follower lacks many entries, receives them one by one, and syncs slowly. It needs more than a
/// minute, in which nothing is committed. Each entry that it applies counts as progress.
#[test]
fn the_liveness_check_waits_for_a_follower_that_is_catching_up() {
    let sync = exactly(Duration::from_millis(300));
    let base = with_peer_down_reports(ConsensusKind::Raft, 3);
    let slow = Parameters { sync, message_bytes: 64, inflight_messages: 1, ..base };
    let mut scenario = Scenario::with_parameters(slow);
    let follower = scenario.leader() % 3 + 1;
    scenario.isolate(follower);
    for value in 0..250 {
        // The value fills a message.
        scenario.put("a", &format!("{value:064}"));
    }
    let started = scenario.0.now;
    scenario.finish_without_faults();
    let took = scenario.0.now.since(started);
    assert!(took > Duration::from_secs(70), "the follower caught up in only {took:?}");
}

/// After a failed sync, the page cache contains data that is not on the disk. A later sync succeeds
/// without writing it. A member that restarts and trusts the cache would commit this data, and lose
/// it when the power fails. So a member rewrites that data at startup.
#[test]
fn a_restart_after_a_failed_sync_persists_the_cached_entries() {
    let mut scenario = Scenario::new(1);
    for round in 0..5 {
        scenario.put("a", "first");
        scenario.fail_next_sync(1);
        scenario.send(1, put("a", &format!("second {round}")));
        scenario.wait_for_exit(1);
        // The process died, so the page cache is unchanged.
        scenario.restart(1);
        scenario.leader();
        scenario.wait_for_catch_up(1);
        scenario.crash(1);
        scenario.restart(1);
        scenario.leader();
    }
}
