//! Scenarios about how a compaction shares a member's time with its clients.

use std::time::Duration;

use pipeline::Inline;
use units::NodeId;

use super::{MILLISECOND, Story, calm, exactly};
use crate::member::running::Running;
use crate::parameters::Parameters;
use crate::world::World;

/// How long a step of the compaction takes.
const STEP: Duration = Duration::from_micros(500);

/// The versions that are compacted. That takes some seconds.
const VERSIONS: i64 = 500;

fn member(world: &World) -> &Running {
    world.members[&NodeId(1)].running.as_ref().expect("the member runs")
}

/// A single member that has just begun a compaction. Its syncs take a millisecond.
fn compacting() -> Story {
    let inline = Inline { apply: true, keep: false };
    let mut story = Story::like(Parameters { inline, ..calm(1) });
    for value in 0..VERSIONS {
        story.put("a", &value.to_string());
    }
    member(&story.0).pacer.0.lock().cost = STEP;
    story.compact(VERSIONS);
    story
}

/// The longest rest of the compaction beside twenty puts.
fn longest_rest(story: &mut Story) -> Duration {
    let mut longest = Duration::ZERO;
    for _ in 0..20 {
        story.put("b", "1");
        longest = longest.max(member(&story.0).pacer.0.lock().last.rest);
    }
    longest
}

#[test]
fn a_compaction_yields_only_when_requests_are_slowed() {
    let mut story = compacting();
    let rest = longest_rest(&mut story);
    assert!(!rest.is_zero() && rest < STEP / 4, "{rest:?}");
    story.0.parameters.sync = exactly(10 * MILLISECOND);
    let rest = longest_rest(&mut story);
    assert!(rest > STEP * 2, "{rest:?}");
}

#[test]
fn a_compaction_stops_resting_when_the_clients_have_left() {
    let mut story = compacting();
    assert!(!longest_rest(&mut story).is_zero());
    story.until("the compaction ends", |world| !member(world).machine.published().is_compacting());
    assert_eq!(member(&story.0).pacer.0.lock().last.rest, Duration::ZERO);
}
