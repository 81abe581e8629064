use alloc::borrow::ToOwned;
use alloc::string::String;
use alloc::string::ToString;
use alloc::vec::Vec;
use alloc::{format, vec};

use state::{Member, Version};
use transport::{MixedStatus, PeerProgram};
use units::NodeId;

use super::{
    ConversionPeers, ProbeOutcome, ProbedPeer, decide_bootstrap, decide_conversion, decide_join,
    keep_converting_status, outdated_etcd_error,
};
use crate::facts::StartFlags;

/// Builds probed peers with the given outcomes, and IDs from 1.
fn peers(outcomes: impl IntoIterator<Item = ProbeOutcome>) -> Vec<ProbedPeer> {
    let peer = |(outcome, id): (ProbeOutcome, u64)| {
        let peer_urls = vec![format!("http://127.0.0.1:{id}")];
        let name = String::new();
        let member = Member { id, peer_urls, is_learner: false, name, client_urls: Vec::new() };
        ProbedPeer { member, outcome }
    };
    outcomes.into_iter().zip(1..).map(peer).collect()
}

fn etcd(minor: u16, patch: u16) -> ProbeOutcome {
    ProbeOutcome::Runs(PeerProgram::Etcd([3, minor, patch]), Some([3, minor, 0]))
}

/// Returns the outcome for an etcdd peer at the given command level. With a version, its cluster is
/// mixed; without one, it is etcdd-only.
fn etcdd(mixed_version: Option<[u16; 3]>, level: u16) -> ProbeOutcome {
    let mut status = MixedStatus::default();
    status.mixed_version = mixed_version;
    status.level = level;
    status.can_reopen = level >= 7;
    ProbeOutcome::Runs(PeerProgram::Etcdd(status), Some([3, 7, 0]))
}

fn etcdd_without_mixed_mode() -> ProbeOutcome {
    ProbeOutcome::Runs(PeerProgram::EtcddWithoutMixedMode, Some([3, 7, 0]))
}

fn absent() -> ProbeOutcome {
    ProbeOutcome::Absent("connection refused".to_owned())
}

fn failed() -> ProbeOutcome {
    ProbeOutcome::Failed("bad certificate".to_owned())
}

fn needs_etcd_protocol() -> ProbeOutcome {
    ProbeOutcome::NeedsEtcdProtocol("3.6.14".to_owned())
}

#[test]
fn a_member_joins_a_mixed_cluster_at_the_highest_reported_version() {
    let at = |minor| Ok(Some(Version { major: 3, minor, patch: 0 }));
    assert_eq!(decide_join(&peers([failed(), etcd(4, 45)])), at(4));
    assert_eq!(decide_join(&peers([etcd(5, 33), etcdd(Some([3, 6, 0]), 0)])), at(6));
    let upgraded = ProbeOutcome::Runs(PeerProgram::Etcd([3, 6, 14]), Some([3, 5, 0]));
    assert_eq!(decide_join(&peers([upgraded, etcd(5, 33)])), at(5));
}

#[test]
fn failed_probes_do_not_prevent_joining_an_etcdd_only_cluster() {
    for etcdd_only in
        [etcdd(None, 7), etcdd(None, 2), etcdd_without_mixed_mode(), ProbeOutcome::NotProbed]
    {
        assert_eq!(decide_join(&peers([failed(), absent(), etcdd_only])), Ok(None));
    }
}

#[test]
fn a_join_error_names_the_version_that_the_peer_runs() {
    let undecided = ProbeOutcome::Runs(PeerProgram::Etcd([3, 5, 33]), None);
    let behind = ProbeOutcome::Runs(PeerProgram::Etcd([3, 4, 45]), Some([3, 3, 0]));
    for (outcome, words) in [
        (etcd(3, 27), "runs etcd 3.3.27: etcdd can run only beside etcd 3.4 to 3.7"),
        (etcd(8, 0), "runs etcd 3.8.0: etcdd can run only beside"),
        (behind, "runs etcd 3.4.45 with the cluster version 3.3"),
        (undecided, "runs etcd 3.5.33, but its cluster has no version yet"),
        (needs_etcd_protocol(), "runs etcd 3.6.14, or etcdd beside it: running beside etcd needs"),
        (failed(), "cannot be probed (bad certificate)"),
    ] {
        let refusal = decide_join(&peers([outcome, absent()])).expect_err("it cannot join");
        assert!(
            refusal.to_string().contains(&format!("member 1 at http://127.0.0.1:1 {words}")),
            "{refusal}"
        );
    }
    let mut with_quic = peers([etcd(6, 14), absent()]);
    with_quic[1].member.peer_urls = vec!["quic://127.0.0.1:2".to_owned()];
    assert!(
        decide_join(&with_quic)
            .is_err_and(|refusal| refusal.to_string().contains("without quic://"))
    );
}

#[test]
fn a_cluster_is_bootstrapped_at_the_lowest_etcd_version_of_its_members() {
    assert_eq!(
        decide_bootstrap(&peers([absent(), failed(), etcdd_without_mixed_mode(), etcdd(None, 0)])),
        Ok(None)
    );
    let at = |minor| Ok(Some(Version { major: 3, minor, patch: 0 }));
    let undecided = |minor, version| ProbeOutcome::Runs(PeerProgram::Etcd([3, minor, 9]), version);
    assert_eq!(
        decide_bootstrap(&peers([undecided(7, None), undecided(6, Some([3, 0, 0]))])),
        at(6)
    );
    assert_eq!(decide_bootstrap(&peers([absent(), etcdd(Some([3, 5, 0]), 0)])), at(5));
    assert!(
        decide_bootstrap(&peers([needs_etcd_protocol()]))
            .is_err_and(|why| why.to_string().contains("transport-etcd"))
    );
}

#[test]
fn a_member_converts_for_a_mixed_cluster_only_with_compatible_peers() {
    let decide =
        |outcomes: [ProbeOutcome; 2]| decide_conversion(&peers(outcomes), StartFlags::default());
    for running in [etcd(6, 14), etcdd(Some([3, 5, 0]), 0), etcdd(None, 7)] {
        assert!(matches!(
            decide([failed(), running]),
            Ok(Some(ConversionPeers::Running { outdated: None }))
        ));
    }
    for stopped in [
        [absent(), ProbeOutcome::ConvertingToEtcddOnly],
        [ProbeOutcome::NotProbed, ProbeOutcome::NotProbed],
        [etcd(6, 14), etcdd_without_mixed_mode()],
        [etcd(6, 14), etcdd(None, 2)],
    ] {
        assert!(matches!(decide(stopped), Ok(Some(ConversionPeers::Stopped))));
    }
    assert!(
        decide([absent(), etcd(3, 27)]).is_err_and(|why| why.to_string().contains("etcd 3.3.27"))
    );
    let refusal = decide([needs_etcd_protocol(), ProbeOutcome::NotProbed]).expect_err("etcd runs");
    assert!(
        refusal.to_string().contains("needs a build with the feature transport-etcd"),
        "{refusal}"
    );
}

#[test]
fn the_conversion_waits_until_a_member_runs_or_a_majority_has_left_etcd() {
    let decide = |peers: &[ProbedPeer]| {
        decide_conversion(peers, StartFlags::default()).expect("none is refused")
    };
    assert_eq!(decide(&peers([absent(), absent()])), None);
    assert_eq!(decide(&peers([absent(), failed()])), None);
    assert_eq!(decide(&peers([ProbeOutcome::Waiting, absent(), absent()])), None);
    assert_eq!(decide(&peers([ProbeOutcome::Waiting, failed()])), Some(ConversionPeers::Stopped));
    let running = Some(ConversionPeers::Running { outdated: None });
    assert_eq!(decide(&peers([ProbeOutcome::Waiting, etcd(6, 14)])), running);

    let mut with_learner = peers([ProbeOutcome::Waiting, absent()]);
    with_learner[0].member.is_learner = true;
    assert_eq!(decide(&with_learner), None);
    let mut only_voter = peers([absent()]);
    only_voter[0].member.is_learner = true;
    assert_eq!(decide(&only_voter), Some(ConversionPeers::Stopped));
}

#[test]
fn no_majority_goes_etcdd_only_while_a_member_converts_for_a_mixed_cluster() {
    let decide =
        |outcomes: [ProbeOutcome; 2]| decide_conversion(&peers(outcomes), StartFlags::default());
    assert_eq!(decide([ProbeOutcome::ConvertingToMixed, ProbeOutcome::Waiting]), Ok(None));
    for running in [etcd(6, 14), etcdd(Some([3, 6, 0]), 0)] {
        let mixed = Ok(Some(ConversionPeers::Running { outdated: None }));
        assert_eq!(decide([ProbeOutcome::ConvertingToMixed, running]), mixed);
    }
    assert!(decide_join(&peers([ProbeOutcome::ConvertingToMixed, absent()])).is_err());
}

#[test]
fn a_peer_counts_as_converting_for_a_mixed_cluster_until_it_responds_again() {
    let earlier = peers([ProbeOutcome::ConvertingToMixed, ProbeOutcome::Waiting]);
    for (outcome, is_converting) in
        [(absent(), true), (failed(), true), (ProbeOutcome::Waiting, false), (etcd(6, 14), false)]
    {
        let mut later = peers([outcome, absent()]);
        keep_converting_status(&mut later, &earlier);
        assert_eq!(
            (later[0].is_converting_to_mixed(), later[1].is_converting_to_mixed()),
            (is_converting, false)
        );
    }
}

#[test]
fn a_member_that_forces_a_new_cluster_converts_regardless_of_its_peers() {
    let forced = StartFlags { force_new: true, ..StartFlags::default() };
    for outcome in [etcd(6, 14), etcd(3, 27), failed()] {
        assert!(matches!(
            decide_conversion(&peers([outcome]), forced),
            Ok(Some(ConversionPeers::Stopped))
        ));
    }
}

#[test]
fn an_outdated_etcd_is_named_unless_it_is_allowed() {
    let peers = peers([etcd(5, 33), etcd(5, 1)]);
    let outdated = |flags: StartFlags| match decide_conversion(&peers, flags) {
        Ok(Some(ConversionPeers::Running { outdated })) => outdated,
        _ => panic!("the other members run"),
    };
    let named = "member 2 at http://127.0.0.1:2 runs etcd 3.5.1";
    assert_eq!(outdated(StartFlags::default()).as_deref(), Some(named));
    assert_eq!(outdated(StartFlags { allows_outdated_etcd: true, ..StartFlags::default() }), None);
    let releases: Vec<_> = peers.iter().map(ProbedPeer::outdated_release).collect();
    assert_eq!(releases, [None, Some([3, 5, 1])]);
    let remedy = "upgrade it to etcd 3.5.30 or later, or set --unsafe-allow-outdated-etcd";
    assert!(outdated_etcd_error(NodeId(2), [3, 5, 1]).ends_with(remedy));
}
