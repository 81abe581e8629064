//! Tests the rows of the startup decision table that the simulator does not reach, because it runs
//! no etcd.

use alloc::string::String;
use alloc::vec::Vec;
use alloc::{format, vec};

use journal::{Fault, FaultKind};
use raftlog::Identity;
use state::{Member, Version};
use transport::PeerProgram;
use units::{ClusterId, HardState, Index, NodeId, Position, Term};

use super::Lifecycle;
use crate::peer_versions::{ConversionPeers, ProbeOutcome, ProbedPeer};
use crate::{
    ConversionStatus, DataDirContents, DataDirKind, Effect, Event, ExitAction, FailureCause,
    InitialCluster, LogSummary, Membership, PeerPatience, RepairMarker, SetAsideReason, StartFlags,
    StartRecord, StartRefusal, StopReason, WaitReason,
};

const IDENTITY: Identity = Identity { node: NodeId(1), cluster: ClusterId(7) };

fn member(id: u64, client_urls: &[&str]) -> Member {
    let peer_urls = vec![format!("http://{id}")];
    let name = String::new();
    let client_urls = client_urls.iter().map(|url| (*url).into()).collect();
    Member { id, peer_urls, is_learner: false, name, client_urls }
}

fn probed(outcomes: [ProbeOutcome; 2]) -> Event {
    let peer = |(finding, id)| ProbedPeer { member: member(id, &[]), outcome: finding };
    Event::Probed(outcomes.into_iter().zip(2..).map(peer).collect())
}

fn absent() -> ProbeOutcome {
    ProbeOutcome::Absent("connection refused".into())
}

/// Returns a state machine that has inspected `directory`, and its next effect.
fn inspected(flags: StartFlags, directory: DataDirKind) -> (Lifecycle, Effect) {
    let mut machine = Lifecycle::without_recovery(flags);
    assert_eq!(machine.next(Event::Done), Effect::Inspect);
    let effect = machine.next(Event::Inspected(directory));
    (machine, effect)
}

/// Returns the next `N` effects after `event`, completing each with `Event::Done`.
fn effects<const N: usize>(machine: &mut Lifecycle, event: Event) -> [Effect; N] {
    let mut event = Some(event);
    [(); N].map(|()| machine.next(event.take().unwrap_or(Event::Done)))
}

/// Returns a state machine for an empty directory that has just requested the member list.
fn awaiting_member_list(flags: StartFlags) -> Lifecycle {
    let (mut machine, effect) = inspected(flags, DataDirKind::Etcdd(DataDirContents::default()));
    assert_eq!(effect, Effect::ResolveInitialCluster);
    let origin =
        InitialCluster { identity: IDENTITY, members: [1, 2, 3].map(|id| member(id, &[])).into() };
    let effect = machine.next(Event::InitialClusterResolved(origin));
    assert!(matches!(effect, Effect::FetchMembers(_)), "{effect:?}");
    machine
}

fn used_log() -> LogSummary {
    let last = Position { term: Term(2), index: Index(9) };
    let hard_state = HardState { term: last.term, ..HardState::default() };
    LogSummary { identity: IDENTITY, start: Position::default(), last, hard_state }
}

fn refused(refusal: StartRefusal) -> Effect {
    Effect::Exit { refusal: Some(refusal), next: ExitAction::Fail }
}

#[test]
fn the_directory_and_the_flags_decide_the_first_step() {
    let with_marker = |marker| Some((marker, String::from("why")));
    let plain = StartFlags::default();
    let repairing = StartFlags { auto_repair: true, ..StartFlags::default() };
    let forced = StartFlags { force_new: true, ..repairing };
    let outdated = refused(StartRefusal::Outdated("why".into()));
    for (has_engine, has_log, marker, flags, expected) in [
        (true, true, None, plain, Effect::Open),
        (true, false, None, repairing, Effect::OpenEngine),
        (false, true, None, plain, refused(StartRefusal::EngineMissing)),
        (false, true, None, repairing, Effect::Repair),
        (true, true, with_marker(RepairMarker::Outdated), plain, outdated.clone()),
        (true, true, with_marker(RepairMarker::Outdated), forced, Effect::Open),
        (false, true, with_marker(RepairMarker::Outdated), forced, outdated),
        (true, true, with_marker(RepairMarker::Damaged), plain, Effect::Open),
        (true, true, with_marker(RepairMarker::Damaged), repairing, Effect::Repair),
        (true, true, with_marker(RepairMarker::PeersAreEtcddOnly), plain, Effect::Repair),
    ] {
        let contents = DataDirContents { has_engine, has_log, repair_marker: marker };
        let effect = inspected(flags, DataDirKind::Etcdd(contents.clone())).1;
        assert_eq!(effect, expected, "{contents:?} with {flags:?}");
    }
    let mut machine = Lifecycle::without_recovery(plain);
    let lost = refused(StartRefusal::LogMissing(Index(9)));
    assert_eq!(machine.next(Event::EngineOpened(Index(9))), lost);
}

#[test]
fn a_conversion_waits_until_a_majority_has_left_etcd() {
    let flags = StartFlags { speaks_etcd: true, ..StartFlags::default() };
    let (mut machine, effect) = inspected(flags, DataDirKind::Etcd);
    assert_eq!(effect, Effect::BeginConversion);
    let peers = vec![member(2, &[]), member(3, &[])];
    let probe = Effect::Probe(peers.clone(), None, PeerPatience::Brief);
    let first = machine.next(Event::PeersListed(peers.clone()));
    assert_eq!(first, Effect::ProbeReleases(peers, None, PeerPatience::Brief));
    let [status, _pause, again] = effects(&mut machine, probed([absent(), absent()]));
    assert_eq!((status, again), (Effect::AnnounceStatus(ConversionStatus::Waiting), probe));
    assert_eq!(machine.wait_reason(), Some(&WaitReason::MajorityWithoutEtcd));
    assert_eq!(
        effects(&mut machine, probed([ProbeOutcome::Waiting, absent()])),
        [
            Effect::AnnounceStatus(ConversionStatus::ToEtcddOnly),
            Effect::Convert(ConversionPeers::Stopped),
            Effect::Inspect
        ]
    );
}

#[test]
fn bootstrapping_with_etcd_enables_mixed_mode_before_the_log_is_created() {
    let mut machine = awaiting_member_list(StartFlags::default());
    assert!(matches!(machine.next(Event::MembersListed(None)), Effect::Probe(..)));
    let etcd = ProbeOutcome::Runs(PeerProgram::Etcd([3, 6, 14]), None);
    let [_directory, _, _, _engine, mixed_mode, log, bootstrap] =
        effects(&mut machine, probed([etcd, absent()]));
    assert_eq!(mixed_mode, Effect::EnableMixedMode(Version { major: 3, minor: 6, patch: 0 }));
    assert_eq!(log, Effect::CreateLog(IDENTITY));
    assert!(matches!(bootstrap, Effect::Bootstrap(_)));
}

#[test]
fn a_wiped_member_is_repaired_although_its_initial_cluster_flag_is_stale() {
    let members: Vec<Member> = (1..=4).map(|id| member(id, &["http://client"])).collect();
    let known = Membership { cluster: IDENTITY.cluster, members, first_revision: None };
    let matched = || Event::MembersMatched {
        membership: known.clone(),
        local_id: Some(IDENTITY.node),
        mismatch: Some("unequal".into()),
    };
    let repair = [
        Effect::MakeDirectory,
        Effect::Save(StartRecord::NoHighWaterMark),
        Effect::Save(StartRecord::NoTimeline),
        Effect::Save(StartRecord::Wiped(IDENTITY.node)),
        Effect::CreateLog(IDENTITY),
        Effect::Exit {
            refusal: Some(StartRefusal::Wiped(IDENTITY.node)),
            next: ExitAction::Repair,
        },
    ];
    let repairing = StartFlags { auto_repair: true, ..StartFlags::default() };
    assert_eq!(
        effects(
            &mut awaiting_member_list(StartFlags { joins_existing: true, ..repairing }),
            matched()
        ),
        repair
    );
    assert_eq!(
        effects(&mut awaiting_member_list(repairing), Event::MembersListed(Some(known.clone()))),
        repair
    );
    let effect = awaiting_member_list(StartFlags { joins_existing: true, ..StartFlags::default() })
        .next(matched());
    assert_eq!(effect, refused(StartRefusal::MemberMismatch("unequal".into())));
}

#[test]
fn a_removed_member_does_not_bootstrap_its_cluster_again() {
    let after =
        |cluster, members| {
            awaiting_member_list(StartFlags::default()).next(Event::MembersListed(Some(
                Membership { cluster, members, first_revision: None },
            )))
        };
    let own = IDENTITY.cluster;
    let started = || member(2, &["http://client"]);
    let removed = Effect::Exit { refusal: Some(StartRefusal::Removed), next: ExitAction::Succeed };
    assert_eq!(after(own, vec![started()]), removed);
    for (case, cluster, members) in [
        ("another cluster", ClusterId(8), vec![started()]),
        ("a peer that is still bootstrapping", own, vec![member(2, &[])]),
        ("a late first start", own, vec![member(1, &[]), started()]),
    ] {
        assert!(matches!(after(cluster, members), Effect::ProbeReleases(..)), "{case}");
    }
}

#[test]
fn a_cluster_is_created_in_the_journal_only_by_a_new_member() {
    let flags = StartFlags { has_journal: true, ..StartFlags::default() };
    let empty = || DataDirKind::Etcdd(DataDirContents::default());
    let respond =
        |flags, respond| inspected(flags, empty()).0.next(Event::JournalResponded(respond));
    assert_eq!(respond(flags, Ok(None)), Effect::CreateCluster);
    let missing = refused(StartRefusal::NotInJournal { local_cluster: None });
    assert_eq!(respond(StartFlags { joins_existing: true, ..flags }, Ok(None)), missing);
    for kind in [FaultKind::Full, FaultKind::ReadOnly, FaultKind::Unreachable] {
        assert!(matches!(respond(flags, Err(Fault::new(kind, "a fault"))), Effect::Pause(_)));
    }
    for fault in [FaultKind::Damaged, FaultKind::Refused].map(|kind| Fault::new(kind, "a fault")) {
        assert_eq!(respond(flags, Err(fault.clone())), refused(StartRefusal::Journal(fault)));
    }
}

#[test]
fn only_a_repairable_failure_leaves_a_repair_marker() {
    let stopped = |reason| FailureCause::Stopped(reason);
    let plain = StartFlags::default();
    let repairing = StartFlags { auto_repair: true, ..StartFlags::default() };
    let wiped = StopReason::Emptied { own: NodeId(1), witness: NodeId(2) };
    let (committed, seen) = Default::default();
    let foreign = StopReason::ForeignHistory { leader: NodeId(2), committed, seen };
    for (cause, flags, marker, next) in [
        (FailureCause::Damage, plain, None, ExitAction::Fail),
        (FailureCause::Damage, repairing, Some(RepairMarker::Damaged), ExitAction::Repair),
        (stopped(wiped), plain, Some(RepairMarker::Outdated), ExitAction::Fail),
        (stopped(foreign), repairing, None, ExitAction::Fail),
        (
            stopped(StopReason::PeersAreEtcddOnly),
            plain,
            Some(RepairMarker::PeersAreEtcddOnly),
            ExitAction::Repair,
        ),
        (stopped(StopReason::Removed), plain, None, ExitAction::Succeed),
    ] {
        let contents = DataDirContents { has_engine: true, has_log: true, repair_marker: None };
        let mut machine = inspected(flags, DataDirKind::Etcdd(contents)).0;
        let mut effect = machine.next(Event::Failed(cause));
        if marker == Some(RepairMarker::Outdated) {
            assert_eq!(effect, Effect::Save(StartRecord::NoTimeline));
            effect = machine.next(Event::Done);
        }
        if let Some(marker) = marker {
            assert_eq!(effect, Effect::WriteRepairMarker(marker));
            effect = machine.next(Event::Done);
        }
        assert_eq!(effect, Effect::Exit { refusal: None, next });
    }
}

#[test]
fn a_start_waits_for_a_locked_directory_and_refuses_one_that_has_vanished() {
    let checked = |locked_path: Option<&str>, has_member_dir| Event::LockChecked {
        locked_path: locked_path.map(String::from),
        has_member_dir,
    };
    let mut first_start = Lifecycle::new(StartFlags::default());
    assert_eq!(first_start.next(Event::Done), Effect::CheckLock);
    assert_eq!(first_start.next(checked(None, false)), Effect::LoadRecords);

    for (has_member_dir, expected) in
        [(true, Effect::LoadRecords), (false, refused(StartRefusal::DirectoryVanished))]
    {
        let mut machine = Lifecycle::new(StartFlags::default());
        machine.next(Event::Done);
        let [_pause, again] = effects(&mut machine, checked(Some("lock"), true));
        assert_eq!(again, Effect::CheckLock);
        assert_eq!(machine.next(checked(None, has_member_dir)), expected);
    }
}

#[test]
fn a_peer_of_an_older_release_stops_a_restart_unless_it_is_forced() {
    let opened = |force_new| {
        let contents = DataDirContents { has_engine: true, has_log: true, repair_marker: None };
        let flags = StartFlags { force_new, ..StartFlags::default() };
        let (mut machine, effect) = inspected(flags, DataDirKind::Etcdd(contents));
        assert_eq!(effect, Effect::Open);
        let effect = machine.next(Event::Opened(used_log()));
        (machine, effect)
    };
    assert!(matches!(opened(true).1, Effect::Run(_)));
    let (mut machine, effect) = opened(false);
    assert_eq!(effect, Effect::FindOlderPeer(IDENTITY.cluster));
    let found = Event::OlderPeerFound("http://2".into());
    assert_eq!(machine.next(found), refused(StartRefusal::OlderPeer("http://2".into())));
}

#[test]
fn a_repaired_member_does_not_look_for_older_peers() {
    let flags = StartFlags { auto_repair: true, ..StartFlags::default() };
    let contents = DataDirContents { has_log: true, ..DataDirContents::default() };
    let (mut machine, effect) = inspected(flags, DataDirKind::Etcdd(contents));
    assert_eq!([effect, machine.next(Event::Done)], [Effect::Repair, Effect::Open]);
    assert!(matches!(machine.next(Event::Opened(used_log())), Effect::Run(_)));
}

#[test]
fn a_member_that_has_set_its_data_aside_does_not_look_for_older_peers() {
    let flags = StartFlags { autopilot: true, ..StartFlags::default() };
    let contents = DataDirContents { has_engine: true, has_log: true, repair_marker: None };
    let (mut machine, _) = inspected(flags, DataDirKind::Etcdd(contents.clone()));
    let unused =
        LogSummary { last: Position::default(), hard_state: HardState::default(), ..used_log() };
    let set_aside = Effect::SetAside(SetAsideReason::Unused);
    assert_eq!(effects(&mut machine, Event::Opened(unused)), [set_aside, Effect::Inspect]);
    assert_eq!(machine.next(Event::Inspected(DataDirKind::Etcdd(contents))), Effect::Open);
    assert!(matches!(machine.next(Event::Opened(used_log())), Effect::Run(_)));
}
