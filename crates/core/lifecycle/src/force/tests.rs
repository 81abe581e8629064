//! Tests the decision table for `--force-new-cluster` in the parent module.

use alloc::vec;

use super::ForceTiming::{IfAlone, Immediately, Never};
use super::*;

/// Builds the inputs of a member that has data and one other voter. `stored` is the text form of
/// its last start.
fn inputs(flag: Option<ForceFlag>, stored: Option<&str>) -> RecoveryInputs {
    let mut timeline = TimelineRecord::default();
    timeline.voters.push("other".into());
    let force = ForceRecord { last_start: LastStart::parse(stored), used_ids: vec!["used".into()] };
    let peer_urls = "own".into();
    RecoveryInputs {
        flag,
        force,
        timeline,
        has_data: true,
        peer_urls,
        random: 2,
        ..Default::default()
    }
}

#[test]
fn the_flag_and_the_last_start_decide_when_a_member_forces() {
    let plain = || Some(ForceFlag::default());
    let once = || ForceFlag { is_one_shot: true, ..ForceFlag::default() };
    let with_id = |id: &str| Some(ForceFlag { id: Some(id.into()), ..once() });
    let overridden = Some(ForceFlag { token: "t1".into(), ..once() });
    for (flag, stored, timing, next) in [
        (None, Some("t1 own"), Never, None),
        (plain(), None, Immediately, Some("t2 own")),
        (plain(), Some("unfinished"), Immediately, Some("t2 own")),
        (plain(), Some("t1 own"), IfAlone, Some("t1 own")),
        (Some(once()), Some("t1 own"), Never, Some("t1 own")),
        (overridden, Some("t1 own"), Immediately, Some("t2 own")),
        (with_id("new"), None, Immediately, Some("t2 own")),
        (with_id("used"), None, Never, Some("t2 own")),
    ] {
        let (decided, record) = inputs(flag.clone(), stored).decide(false).unwrap();
        assert_eq!((decided, record.last_start.to_text().as_deref()), (timing, next), "{flag:?}");
    }
}

#[test]
fn a_start_is_refused_after_an_interrupted_force_or_at_another_peer_url() {
    assert_eq!(inputs(None, Some("unfinished")).decide(false), Err(ForceRefusal::Interrupted));
    let mut moved = inputs(Some(ForceFlag::default()), Some("t1 elsewhere"));
    assert_eq!(moved.decide(false), Err(ForceRefusal::OtherPeerUrl("t1".into())));
    moved.timeline.voters.clear();
    assert!(moved.decide(false).is_err(), "without a timeline, no voters are recorded");
    moved.timeline.timeline = "a".parse().unwrap();
    assert_eq!(moved.decide(false).unwrap().0, Immediately);
}

#[test]
fn a_damaged_record_does_not_make_a_leftover_flag_new() {
    assert!(inputs(Some(ForceFlag::default()), Some("")).decide(false).is_err());
    assert_eq!(inputs(None, Some("")).decide(false).unwrap().0, Never);
}

#[test]
fn a_machine_from_init_forces_only_through_join_but_starts_with_a_leftover_flag() {
    let flag = ForceFlag { needs_join: true, is_one_shot: true, ..ForceFlag::default() };
    assert_eq!(inputs(Some(flag.clone()), None).decide(true), Err(ForceRefusal::NeedsJoin));
    assert_eq!(inputs(Some(flag), Some("t1 own")).decide(true).unwrap().0, Never);
}
