//! Tests of which timeline reports fence a member, and of the resulting message.
//!
//! Timelines are written in their text form: an ID, followed by its ancestors. `c,b@5,a@1` was
//! forced from `b` at revision 5, which was forced from `a` at revision 1. A `+`, as in `b@5+0`,
//! marks a restore or a forced learner. The member under test is on `b,a@1`.

use alloc::string::ToString;
use alloc::vec;

use units::Term;

use super::*;

const OWN: u64 = 7;

fn record() -> TimelineRecord {
    let voters = vec!["voter".into()];
    let learners = vec!["learner".into()];
    let timeline = "b,a@1".parse().unwrap();
    TimelineRecord {
        cluster: 1,
        member: Some(OWN),
        timeline,
        voters,
        learners,
        ..TimelineRecord::default()
    }
}

fn report(url: &str, timeline: &str) -> (String, TimelineReport) {
    let timeline = timeline.parse().unwrap();
    let peer_urls = vec![url.into()];
    (url.into(), TimelineReport { cluster: 1, timeline, peer_urls, ..TimelineReport::default() })
}

fn report_with_removed(id: u64, timeline: &str) -> [(String, TimelineReport); 1] {
    let (url, report) = report("voter", timeline);
    [(url, TimelineReport { removed: Some(vec![id]), ..report })]
}

fn fence_at(url: &str, timeline: &str) -> Option<FenceReason> {
    record().evaluate_reports(&[report(url, timeline)], None)
}

#[test]
fn a_peer_without_a_timeline_removes_only_members_without_one() {
    let [known, unknown] = ["a", ""].map(|text| text.parse::<Timeline>().unwrap());
    assert!(!accepts_removal(&known, &unknown));
    assert!(accepts_removal(&unknown, &known) && accepts_removal(&unknown, &unknown));
}

#[test]
fn a_successor_is_forced_only_if_no_step_since_the_members_timeline_was_a_restore() {
    for timeline in ["", "a", "b,a@1", "c,a@1", "c", ",b@5+0,a@1"] {
        assert_eq!(fence_at("voter", timeline), None, "{timeline}");
    }
    for (timeline, restore) in [
        ("c,b@5,a@1", None),
        ("d,c@7,b@5,a@1+0", None),
        ("d,c@7+0,b@5,a@1", Some(TimelineId(0xd))),
        ("c,b@5+0,a@1", Some(TimelineId(0xc))),
        ("d,c@7,b@5+0,a@1", Some(TimelineId(0xc))),
    ] {
        assert_eq!(fence_at("voter", timeline).map(|it| it.restore()), Some(restore), "{timeline}");
        assert_eq!(fence_at("learner", timeline).is_some(), restore.is_none(), "{timeline}");
        assert_eq!(fence_at("elsewhere", timeline), None, "{timeline}");
    }
}

#[test]
fn a_forced_learner_counts_as_a_restore_at_any_url() {
    for url in ["learner", "voter"] {
        let mut record = record();
        let mut forced = [report(url, "c,b@5+0,a@1")];
        forced[0].1.forks.forced_after.push((TimelineId(0xb), 3, 9));
        let fence = record.evaluate_reports(&forced, None).unwrap();
        assert_eq!(fence.restore(), Some(TimelineId(0xc)));
        assert!(fence.to_string().contains("was forced from"), "{fence}");
        record.record_coexisting(record.unresolved_restore_ids(&forced[0].1, RestoreScope::Voters));
        assert_eq!(record.evaluate_reports(&forced, None), None);
    }
}

#[test]
fn a_copy_that_only_listens_at_a_voters_url_does_not_fence() {
    let (_, copy) = report("elsewhere", "c,b@5,a@1");
    assert_eq!(record().evaluate_reports(&[("voter".into(), copy)], None), None);
}

#[test]
fn a_copy_at_the_url_of_a_member_that_has_never_run_does_not_fence() {
    let mut record = TimelineRecord { unstarted: vec!["learner".into()], ..record() };
    assert_eq!(record.evaluate_reports(&[report("learner", "c,b@5,a@1")], None), None);
}

#[test]
fn a_force_that_has_not_removed_the_member_counts_as_a_restore() {
    let restore = |id| {
        record()
            .evaluate_reports(&report_with_removed(id, "c,b@5,a@1"), None)
            .map(|it| it.restore())
    };
    assert_eq!([restore(OWN), restore(8)], [Some(None), Some(Some(TimelineId(0xc)))]);
}

#[test]
fn a_forced_voter_fences_a_member_that_has_bootstrapped_again_with_a_removed_id() {
    let wiped = || TimelineRecord { timeline: "e".parse().unwrap(), ..record() };
    let forced = report_with_removed(OWN, "c,b@5,a@1+0");
    let mut fence = wiped().evaluate_reports(&forced, None).unwrap();
    let last_term = Term(2);
    let term_at_index = None;
    fence.count_writes(DataExtent { revision: 3, unapplied_writes: 0, last_term, term_at_index });
    assert!(fence.to_string().contains("without its data; this member has 2 writes"), "{fence}");
    assert_eq!(fence.restore(), None);

    for (id, timeline) in [(OWN, "c"), (OWN, "c,b@5+0,a@1"), (8, "c,b@5")] {
        assert_eq!(
            wiped().evaluate_reports(&report_with_removed(id, timeline), None),
            None,
            "{id} {timeline}"
        );
    }
    for mut spared in [
        TimelineRecord { cluster: 2, ..wiped() },
        TimelineRecord { timeline: "e,d@9+0".parse().unwrap(), ..wiped() },
    ] {
        assert_eq!(spared.evaluate_reports(&forced, None), None, "{spared:?}");
    }
}

#[test]
fn a_rejected_successor_does_not_fence_but_its_next_force_does() {
    let mut record = record();
    let forced = [report("voter", "c,b@5,a@1")];
    let fence = record.evaluate_reports(&forced, None).unwrap();
    record.set_fence(fence);
    assert_eq!(record.unfence(), Some(TimelineId(0xc)));
    assert_eq!(record.evaluate_reports(&forced, None), None);
    assert!(record.evaluate_reports(&[report("voter", "d,c@6,b@5,a@1")], None).is_some());
}

#[test]
fn a_restore_reported_as_coexisting_does_not_fence_and_lifts_its_fence() {
    for reporter in 0..2 {
        let mut reports = [report("voter", "d,c@7,b@5+0,a@1"), report("learner", "b,a@1")];
        let mut record = record();
        let fence = record.evaluate_reports(&reports, None).unwrap();
        record.set_fence(fence);
        reports[reporter].1.forks.coexisting.push(TimelineId(0xc));
        assert_eq!(record.evaluate_reports(&reports, None), None);
        record.lift_if_coexisting();
        assert_eq!(record.fence(), None);
    }
}

#[test]
fn a_peer_with_a_leader_postpones_fencing_by_a_restore_but_not_by_a_force() {
    let mut own_side = report("learner", "b,a@1");
    own_side.1.has_leader = true;
    let fence =
        |timeline| record().evaluate_reports(&[report("voter", timeline), own_side.clone()], None);
    assert!(fence("c,b@5+0,a@1").is_none() && fence("c,b@5,a@1").is_some());
}

#[test]
fn the_fence_says_whether_the_member_has_writes_that_the_successor_lacks() {
    for (timeline, revision, unapplied_writes, terms, expected) in [
        ("c,b@5+0,a@1", 5, 0, (3, None), "may have writes"),
        ("c,b@5+0,a@1", 6, 0, (9, None), "has at least 1 write that"),
        ("d,c@2,b@5,a@1", 5, 0, (3, None), "has 3 writes"),
        ("c,b@5,a@1", 5, 0, (3, None), "has no writes"),
        ("c,b@5,a@1", 7, 0, (4, Some(3)), "has 2 writes"),
        ("c,b@5,a@1", 4, 4, (4, Some(3)), "has up to 3 writes"),
        // A later leader has overwritten the last entry that the forced member kept.
        ("c,b@5,a@1", 5, 0, (4, Some(4)), "may have writes"),
        ("c,b@5,a@1", 7, 0, (4, None), "has at least 2 writes"),
    ] {
        let mut successor = report("voter", timeline);
        if !timeline.contains('+') {
            successor.1.forks.forced_after.push((TimelineId(0xb), 3, 20));
        }
        let mut fence = record().evaluate_reports(&[successor], None).unwrap();
        let last_term = Term(terms.0);
        let term_at_index = terms.1.map(Term);
        fence.count_writes(DataExtent { revision, unapplied_writes, last_term, term_at_index });
        assert!(fence.to_string().contains(expected), "{fence}");
    }
}
