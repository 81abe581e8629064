//! Scenarios for the throttling of a compaction, which must not slow down client requests.

use std::time::Duration;

use pipeline::Inline;
use units::NodeId;

use super::{MILLISECOND, Scenario, exactly, fault_free};
use crate::member::running::RunningMember;
use crate::parameters::Parameters;
use crate::world::World;

/// How long a step of the compaction takes.
const STEP: Duration = Duration::from_micros(500);

/// The number of versions to compact. That takes a few seconds.
const VERSIONS: i64 = 500;

fn member(world: &World) -> &RunningMember {
    world.members[&NodeId(1)].running.as_ref().expect("the member runs")
}

/// Starts a single member and a compaction on it. Its syncs take a millisecond.
fn start_compaction() -> Scenario {
    let inline = Inline { apply: true, write_log: false };
    let mut scenario = Scenario::with_parameters(Parameters { inline, ..fault_free(1) });
    for value in 0..VERSIONS {
        scenario.put("a", &value.to_string());
    }
    member(&scenario.0).pacer.0.lock().cost = STEP;
    scenario.compact(VERSIONS);
    scenario
}

/// Sends twenty puts, and returns the longest pause that the scheduler imposed on the compaction.
fn longest_pause(scenario: &mut Scenario) -> Duration {
    let mut longest = Duration::ZERO;
    for _ in 0..20 {
        scenario.put("b", "1");
        longest = longest.max(member(&scenario.0).pacer.0.lock().last.rest);
    }
    longest
}

#[test]
fn a_compaction_yields_only_when_requests_are_slowed() {
    let mut scenario = start_compaction();
    let pause = longest_pause(&mut scenario);
    assert!(!pause.is_zero() && pause < STEP / 4, "{pause:?}");
    scenario.0.parameters.sync = exactly(10 * MILLISECOND);
    let pause = longest_pause(&mut scenario);
    assert!(pause > STEP * 2, "{pause:?}");
}

#[test]
fn a_compaction_stops_pausing_when_the_clients_are_idle() {
    let mut scenario = start_compaction();
    assert!(!longest_pause(&mut scenario).is_zero());
    scenario.wait_until("the compaction ends", |world| {
        !member(world).store.published().is_compacting()
    });
    assert_eq!(member(&scenario.0).pacer.0.lock().last.rest, Duration::ZERO);
}
