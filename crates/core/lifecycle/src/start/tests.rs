//! The rows of the table that the simulator does not reach, because it runs no etcd.

use alloc::string::String;
use alloc::vec::Vec;
use alloc::{format, vec};

use journal::{Fault, FaultKind};
use raftlog::Identity;
use state::{Member, Version};
use transport::PeerProgram;
use units::{ClusterId, Index, NodeId};

use super::Lifecycle;
use crate::peer_versions::{Finding, Others, ProbedPeer};
use crate::{
    Cause, Contents, ConversionStatus, Directory, Effect, Event, Flags, Membership, Next, Origin,
    RepairNote, StartRefusal, StopReason, Wait,
};

const IDENTITY: Identity = Identity { node: NodeId(1), cluster: ClusterId(7) };

fn member(id: u64, client_urls: &[&str]) -> Member {
    let (peer_urls, name) = (vec![format!("http://{id}")], String::new());
    let client_urls = client_urls.iter().map(|url| (*url).into()).collect();
    Member { id, peer_urls, is_learner: false, name, client_urls }
}

fn probed(findings: [Finding; 2]) -> Event {
    let peer = |(finding, id)| ProbedPeer { member: member(id, &[]), finding };
    Event::Probed(findings.into_iter().zip(2..).map(peer).collect())
}

fn absent() -> Finding {
    Finding::Absent("connection refused".into())
}

/// A machine that has seen this directory, and its next effect.
fn inspected(flags: Flags, directory: Directory) -> (Lifecycle, Effect) {
    let mut machine = Lifecycle::new(flags);
    assert_eq!(machine.next(Event::Done), Effect::Inspect);
    let effect = machine.next(Event::Inspected(directory));
    (machine, effect)
}

/// The effects after this event, as long as they are done.
fn effects<const N: usize>(machine: &mut Lifecycle, event: Event) -> [Effect; N] {
    let mut event = Some(event);
    [(); N].map(|()| machine.next(event.take().unwrap_or(Event::Done)))
}

fn asking(flags: Flags) -> Lifecycle {
    let (mut machine, effect) = inspected(flags, Directory::Own(Contents::default()));
    assert_eq!(effect, Effect::Discover);
    let origin = Origin { identity: IDENTITY, members: [1, 2, 3].map(|id| member(id, &[])).into() };
    assert_eq!(machine.next(Event::Discovered(origin)), Effect::AskMembers);
    machine
}

fn refused(refusal: StartRefusal) -> Effect {
    Effect::End { refusal: Some(refusal), next: Next::Fail }
}

#[test]
fn the_directory_and_the_flags_decide_the_first_step() {
    let noted = |note| Some((note, String::from("why")));
    let (plain, repairing) = (Flags::default(), Flags { auto_repair: true, ..Flags::default() });
    let forced = Flags { force_new: true, ..repairing };
    let outdated = refused(StartRefusal::Outdated("why".into()));
    for (has_engine, has_log, note, flags, expected) in [
        (true, true, None, plain, Effect::Open),
        (true, false, None, repairing, Effect::OpenEngine),
        (false, true, None, plain, refused(StartRefusal::EngineMissing)),
        (false, true, None, repairing, Effect::Repair),
        (true, true, noted(RepairNote::Outdated), plain, outdated.clone()),
        (true, true, noted(RepairNote::Outdated), forced, Effect::Open),
        (false, true, noted(RepairNote::Outdated), forced, outdated),
        (true, true, noted(RepairNote::Damaged), plain, Effect::Open),
        (true, true, noted(RepairNote::Damaged), repairing, Effect::Repair),
        (true, true, noted(RepairNote::LeftOpen), plain, Effect::Repair),
    ] {
        let contents = Contents { has_engine, has_log, note };
        let found = inspected(flags, Directory::Own(contents.clone())).1;
        assert_eq!(found, expected, "{contents:?} with {flags:?}");
    }
    let mut machine = Lifecycle::new(plain);
    let lost = refused(StartRefusal::LogMissing(Index(9)));
    assert_eq!(machine.next(Event::EngineOpened(Index(9))), lost);
}

#[test]
fn a_conversion_waits_until_a_majority_has_left_etcd() {
    let flags = Flags { speaks_etcd: true, ..Flags::default() };
    let (mut machine, effect) = inspected(flags, Directory::OfEtcd);
    assert_eq!(effect, Effect::BeginConversion);
    let others = vec![member(2, &[]), member(3, &[])];
    let probe = Effect::Probe(others.clone(), None);
    assert_eq!(machine.next(Event::OthersListed(others)), probe);
    let [status, _pause, again] = effects(&mut machine, probed([absent(), absent()]));
    assert_eq!((status, again), (Effect::Announce(ConversionStatus::Waiting), probe));
    assert_eq!(machine.wait(), Some(&Wait::MajorityWithoutEtcd));
    assert_eq!(
        effects(&mut machine, probed([Finding::Waiting, absent()])),
        [
            Effect::Announce(ConversionStatus::Closing),
            Effect::Convert(Others::Stopped),
            Effect::Inspect
        ]
    );
}

#[test]
fn a_founder_beside_etcd_opens_its_engine_before_it_has_a_log() {
    let mut machine = asking(Flags::default());
    assert!(matches!(machine.next(Event::Listed(None)), Effect::Probe(..)));
    let etcd = Finding::Runs(PeerProgram::Etcd([3, 6, 14]), None);
    let [_directory, _engine, open, log, found] = effects(&mut machine, probed([etcd, absent()]));
    assert_eq!(open, Effect::OpenForEtcd(Version { major: 3, minor: 6, patch: 0 }));
    assert_eq!(log, Effect::CreateLog(IDENTITY));
    assert!(matches!(found, Effect::Found(_)));
}

#[test]
fn an_emptied_member_is_repaired_although_its_flags_are_old() {
    let members: Vec<Member> = (1..=4).map(|id| member(id, &["http://client"])).collect();
    let known = Membership { cluster: IDENTITY.cluster, members, first_revision: None };
    let matched = || Event::Matched {
        known: known.clone(),
        own: Some(IDENTITY.node),
        mismatch: Some("unequal".into()),
    };
    let repair = [
        Effect::MakeDirectory,
        Effect::NoteEmptied(IDENTITY.node),
        Effect::CreateLog(IDENTITY),
        Effect::End { refusal: Some(StartRefusal::Emptied(IDENTITY.node)), next: Next::Repair },
    ];
    let repairing = Flags { auto_repair: true, ..Flags::default() };
    assert_eq!(effects(&mut asking(Flags { joins: true, ..repairing }), matched()), repair);
    assert_eq!(effects(&mut asking(repairing), Event::Listed(Some(known.clone()))), repair);
    let effect = asking(Flags { joins: true, ..Flags::default() }).next(matched());
    assert_eq!(effect, refused(StartRefusal::OtherMembers("unequal".into())));
}

#[test]
fn a_removed_member_does_not_bootstrap_its_cluster_again() {
    let after = |cluster, members| {
        asking(Flags::default()).next(Event::Listed(Some(Membership {
            cluster,
            members,
            first_revision: None,
        })))
    };
    let (own, started) = (IDENTITY.cluster, || member(2, &["http://client"]));
    let removed = Effect::End { refusal: Some(StartRefusal::Removed), next: Next::Retire };
    assert_eq!(after(own, vec![started()]), removed);
    for (case, cluster, members) in [
        ("another cluster", ClusterId(8), vec![started()]),
        ("a peer that is still bootstrapping", own, vec![member(2, &[])]),
        ("a late first start", own, vec![member(1, &[]), started()]),
    ] {
        assert!(matches!(after(cluster, members), Effect::Probe(..)), "{case}");
    }
}

#[test]
fn a_cluster_is_created_in_the_journal_only_by_a_new_member() {
    let flags = Flags { has_journal: true, ..Flags::default() };
    let empty = || Directory::Own(Contents::default());
    let answer = |flags, answer| inspected(flags, empty()).0.next(Event::JournalAnswered(answer));
    assert_eq!(answer(flags, Ok(None)), Effect::CreateCluster);
    let missing = refused(StartRefusal::NotInJournal { known: None });
    assert_eq!(answer(Flags { joins: true, ..flags }, Ok(None)), missing);
    for kind in [FaultKind::Full, FaultKind::ReadOnly, FaultKind::Unreachable] {
        assert!(matches!(answer(flags, Err(Fault::new(kind, "a fault"))), Effect::Pause(_)));
    }
    for fault in [FaultKind::Damaged, FaultKind::Refused].map(|kind| Fault::new(kind, "a fault")) {
        assert_eq!(answer(flags, Err(fault.clone())), refused(StartRefusal::Journal(fault)));
    }
}

#[test]
fn only_a_failure_that_a_repair_ends_is_noted() {
    let stopped = |reason| Cause::Stopped(reason);
    let (plain, repairing) = (Flags::default(), Flags { auto_repair: true, ..Flags::default() });
    let emptied = StopReason::Emptied { own: NodeId(1), witness: NodeId(2) };
    let (committed, seen) = Default::default();
    let foreign = StopReason::ForeignHistory { leader: NodeId(2), committed, seen };
    for (cause, flags, note, next) in [
        (Cause::Damage, plain, None, Next::Fail),
        (Cause::Damage, repairing, Some(RepairNote::Damaged), Next::Repair),
        (stopped(emptied), plain, Some(RepairNote::Outdated), Next::Fail),
        (stopped(foreign), repairing, None, Next::Fail),
        (stopped(StopReason::LeftOpen), plain, Some(RepairNote::LeftOpen), Next::Repair),
        (stopped(StopReason::Removed), plain, None, Next::Retire),
    ] {
        let contents = Contents { has_engine: true, has_log: true, note: None };
        let mut machine = inspected(flags, Directory::Own(contents)).0;
        let mut effect = machine.next(Event::Failed(cause));
        if let Some(note) = note {
            assert_eq!(effect, Effect::Note(note));
            effect = machine.next(Event::Done);
        }
        assert_eq!(effect, Effect::End { refusal: None, next });
    }
}
