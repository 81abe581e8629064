//! Tests event orders that the simulator cannot produce, because its requests take no time.
//!
//! Timelines are written in their text form: `b,a@5` was forced from `a` at revision 5, and
//! `b,a@5+0` was restored from it.

use alloc::string::ToString;
use alloc::sync::Arc;
use alloc::vec;

use raftlog::Identity;
use state::{Member, Members};
use units::{ClusterId, Position};

use super::*;
use crate::facts::MemberView;

fn monitor(force: ForceTiming) -> TimelineMonitor {
    let election_timeout = Duration::from_secs(1);
    let restore_sites = RestoreScope::Voters;
    let config = MonitorConfig { election_timeout, has_autopilot: false, restore_sites, force };
    TimelineMonitor::new(config, TimelineRecord::default())
}

/// Builds an observation of member 1 on timeline `a`, with no connection to the voters in `others`.
fn observed(others: &[u64], leader: Option<u64>) -> Event {
    let member = |id: &u64| {
        let name = String::new();
        let client_urls = vec!["client".into()];
        let peer_urls = vec![id.to_string()];
        (NodeId(*id), Member { id: *id, peer_urls, is_learner: false, name, client_urls })
    };
    let current = [1].iter().chain(others).map(member).collect();
    let view = MemberView {
        identity: Identity { node: NodeId(1), cluster: ClusterId(1) },
        members: Arc::new(Members { current, ..Members::default() }),
        applied: Position::default(),
        last: Position::default(),
        timeline: Arc::new("a".parse().unwrap()),
        revision: 1,
        is_mixed: false,
        is_undecided: false,
        is_auth_enabled: false,
        has_leader: leader.is_some(),
        has_joined: false,
        unconnected: others.iter().copied().map(NodeId).collect(),
        outdated_etcd: None,
        journal_fault: None,
        is_disk_full: false,
    };
    Event::Observed(Box::new(MonitorObservation {
        view,
        leader: leader.map(NodeId),
        machine_urls: vec![],
    }))
}

fn dialed(timeline: &str) -> Event {
    let timeline = timeline.parse().unwrap();
    let peer_urls = vec!["2".into()];
    Event::Dialed("2".into(), Some(TimelineReport { timeline, peer_urls, ..Default::default() }))
}

/// Feeds timed events to a monitor. Returns the second at which it first stops the member, and the
/// effect that does so.
fn first_stop(force: ForceTiming, events: Vec<(u64, Event)>) -> Option<(u64, Effect)> {
    let mut monitor = monitor(force);
    events.into_iter().find_map(|(second, event)| {
        let last = monitor.handle(Duration::from_secs(second), event).pop();
        last.filter(|it| matches!(it, Effect::Stop(_) | Effect::AcceptRemoval))
            .map(|it| (second, it))
    })
}

#[test]
fn a_forced_successor_fences_a_leader_while_another_dial_is_in_flight() {
    let events = vec![(0, observed(&[2, 3], Some(1))), (0, dialed("b,a@5"))];
    assert!(matches!(
        first_stop(ForceTiming::Never, events),
        Some((0, Effect::Stop(StopReason::Fenced(_))))
    ));
}

#[test]
fn a_member_that_has_missed_the_first_start_of_a_bootstrap_member_is_fenced_by_it() {
    for (name, is_fenced) in [("from the flags", true), ("", false)] {
        let Event::Observed(mut stale) = observed(&[2], None) else { unreachable!() };
        let peer = Arc::make_mut(&mut stale.view.members).current.get_mut(&NodeId(2)).unwrap();
        peer.name = name.into();
        peer.client_urls = Vec::new();
        let events = vec![(0, Event::Observed(stale)), (0, dialed("b,a@5"))];
        assert_eq!(first_stop(ForceTiming::Never, events).is_some(), is_fenced, "{name}");
    }
}

#[test]
fn a_restore_coexists_only_if_a_quorum_confirms_a_read_after_the_report() {
    for has_quorum in [true, false] {
        let mut events = vec![
            (0, observed(&[2, 3], Some(1))),
            (0, dialed("b,a@5+0")),
            (0, Event::QuorumChecked(has_quorum)),
        ];
        events.extend(
            (1..20).flat_map(|at| [(at, observed(&[2, 3], None)), (at, dialed("b,a@5+0"))]),
        );
        assert_eq!(
            first_stop(ForceTiming::Never, events).map(|it| it.0),
            (!has_quorum).then_some(7)
        );
    }
}

fn memberships(lists: &[&[u64]]) -> Event {
    let members = |ids: &&[u64]| {
        let Event::Observed(mut observed) = observed(ids, None) else { unreachable!() };
        Arc::make_mut(&mut observed.view.members).current.retain(|id, _| ids.contains(&id.0));
        observed.view.members
    };
    Event::MembershipsRead(lists.iter().map(members).collect())
}

#[test]
fn a_paused_member_pings_again_before_it_forces() {
    let no_response = || Event::Pinged(NodeId(2), false);
    let paused = || vec![(0, observed(&[2], None)), (30, no_response())];
    let then = |event| {
        let resumed = vec![(31, event), (31, memberships(&[&[1, 2]]))];
        first_stop(ForceTiming::IfAlone, [paused(), resumed].concat())
    };
    assert_eq!(then(no_response()), Some((31, Effect::Stop(StopReason::ForceDue))));
    assert_eq!(then(Event::Pinged(NodeId(2), true)), None);
}

#[test]
fn a_repeated_flag_acts_only_with_one_other_voter_in_the_state_and_the_log() {
    for (lists, acts) in [
        (&[&[1, 2][..]][..], true),
        (&[&[1, 2], &[1]], true),
        (&[&[1, 2, 3]], false),
        (&[&[1, 2], &[1, 2, 3]], false),
        (&[&[1, 2, 3], &[1, 2]], false),
        (&[&[1, 2], &[2]], false),
        (&[], false),
    ] {
        let others = lists.first().map_or(&[2][..], |applied| &applied[1..]);
        let silent = others.iter().map(|id| Event::Pinged(NodeId(*id), false));
        let round = || [observed(others, None)].into_iter().chain(silent.clone());
        let mut events = Vec::from_iter((0..20).flat_map(|at| round().map(move |it| (at, it))));
        events.push((20, memberships(lists)));
        assert_eq!(first_stop(ForceTiming::IfAlone, events).is_some(), acts, "{lists:?}");
    }
}

#[test]
fn a_learner_ignores_a_repeated_force_new_cluster_flag() {
    let Event::Observed(mut learner) = observed(&[2], None) else { unreachable!() };
    Arc::make_mut(&mut learner.view.members).current.get_mut(&NodeId(1)).unwrap().is_learner = true;
    let at_second =
        |at| [(at, Event::Observed(learner.clone())), (at, Event::Pinged(NodeId(2), false))];
    let events = (0..20).flat_map(at_second).chain([(20, memberships(&[&[1, 2]]))]);
    assert_eq!(first_stop(ForceTiming::IfAlone, events.collect()), None);
}

#[test]
fn a_voter_that_is_added_during_the_wait_is_not_removed() {
    let mut events = vec![(0, observed(&[], Some(1)))];
    events.extend(
        (1..20).flat_map(|at| [(at, observed(&[2], None)), (at, Event::Pinged(NodeId(2), false))]),
    );
    events.push((20, memberships(&[&[1, 2]])));
    assert_eq!(first_stop(ForceTiming::IfAlone, events), None);
}

#[test]
fn a_removal_needs_a_peer_on_the_same_timeline_or_a_lost_quorum() {
    let after_claim = |result: Event, has_quorum| {
        let claim = Event::RemovalClaimed([NodeId(2)].into());
        let mut events = vec![(0, observed(&[2], Some(1))), (0, claim), (0, result)];
        let rounds = |at| [(at, observed(&[2], Some(1))), (at, Event::QuorumChecked(has_quorum))];
        events.extend((1..20).flat_map(rounds));
        first_stop(ForceTiming::Never, events)
    };
    let no_response = || Event::Dialed("2".into(), None);
    assert_eq!(after_claim(dialed("a"), true), Some((0, Effect::AcceptRemoval)));
    assert_eq!(after_claim(dialed("c"), false), None);
    assert_eq!(after_claim(no_response(), true), None);
    assert_eq!(after_claim(no_response(), false), Some((6, Effect::AcceptRemoval)));
}

#[test]
fn a_restore_that_is_copied_over_a_forced_member_is_not_reported_as_forced() {
    let Event::Observed(mut observed) = observed(&[], Some(1)) else { unreachable!() };
    let mut record = TimelineRecord::default();
    record.timeline = "b,a@5".parse().unwrap();
    record.record_force(Position::default());
    let forced = record.forks.clone();
    for (timeline, expected) in [("c,b@6,a@5", forced), ("d,a@5+0", Default::default())] {
        observed.view.timeline = Arc::new(timeline.parse().unwrap());
        record.update(&observed.view, RestoreScope::Voters);
        assert_eq!(record.forks, expected, "{timeline}");
    }
}
