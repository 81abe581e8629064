use alloc::borrow::ToOwned;
use alloc::string::String;
use alloc::string::ToString;
use alloc::vec::Vec;
use alloc::{format, vec};

use state::{Member, Version};
use transport::{PeerProgram, Standing};
use units::NodeId;

use super::{
    Finding, Others, ProbedPeer, converting, founding, joining, outdated_etcd, remember_opening,
};
use crate::facts::Flags;

fn others(findings: impl IntoIterator<Item = Finding>) -> Vec<ProbedPeer> {
    let peer = |(finding, id): (Finding, u64)| {
        let (peer_urls, name) = (vec![format!("http://127.0.0.1:{id}")], String::new());
        let member = Member { id, peer_urls, is_learner: false, name, client_urls: Vec::new() };
        ProbedPeer { member, finding }
    };
    findings.into_iter().zip(1..).map(peer).collect()
}

fn etcd(minor: u16, patch: u16) -> Finding {
    Finding::Runs(PeerProgram::Etcd([3, minor, patch]), Some([3, minor, 0]))
}

fn etcdd(open_at: Option<[u16; 3]>, level: u16) -> Finding {
    let mut standing = Standing::default();
    (standing.open_at, standing.level, standing.can_reopen) = (open_at, level, level >= 7);
    Finding::Runs(PeerProgram::Etcdd(standing), Some([3, 7, 0]))
}

fn released() -> Finding {
    Finding::Runs(PeerProgram::EtcddWithoutOpenClusters, Some([3, 7, 0]))
}

fn absent() -> Finding {
    Finding::Absent("connection refused".to_owned())
}

fn failed() -> Finding {
    Finding::Failed("bad certificate".to_owned())
}

fn out_of_reach() -> Finding {
    Finding::OutOfReach("3.6.14".to_owned())
}

#[test]
fn a_member_joins_an_open_cluster_at_the_highest_reported_version() {
    let at = |minor| Ok(Some(Version { major: 3, minor, patch: 0 }));
    assert_eq!(joining(&others([failed(), etcd(4, 45)])), at(4));
    assert_eq!(joining(&others([etcd(5, 33), etcdd(Some([3, 6, 0]), 0)])), at(6));
    let upgraded = Finding::Runs(PeerProgram::Etcd([3, 6, 14]), Some([3, 5, 0]));
    assert_eq!(joining(&others([upgraded, etcd(5, 33)])), at(5));
}

#[test]
fn failed_probes_do_not_keep_a_member_out_of_a_closed_cluster() {
    for closed in [etcdd(None, 7), etcdd(None, 2), released(), Finding::NotProbed] {
        assert_eq!(joining(&others([failed(), absent(), closed])), Ok(None));
    }
}

#[test]
fn a_member_that_cannot_join_names_the_program_of_its_peer() {
    let undecided = Finding::Runs(PeerProgram::Etcd([3, 5, 33]), None);
    let behind = Finding::Runs(PeerProgram::Etcd([3, 4, 45]), Some([3, 3, 0]));
    for (finding, words) in [
        (etcd(3, 27), "runs etcd 3.3.27: etcdd can run only beside etcd 3.4 to 3.7"),
        (etcd(8, 0), "runs etcd 3.8.0: etcdd can run only beside"),
        (behind, "runs etcd 3.4.45 with the cluster version 3.3"),
        (undecided, "runs etcd 3.5.33, but its cluster has no version yet"),
        (out_of_reach(), "runs etcd 3.6.14, or etcdd beside it: running beside etcd needs"),
        (failed(), "cannot be probed (bad certificate)"),
    ] {
        let refusal = joining(&others([finding, absent()])).expect_err("it cannot join");
        assert!(
            refusal.to_string().contains(&format!("member 1 at http://127.0.0.1:1 {words}")),
            "{refusal}"
        );
    }
    let mut with_quic = others([etcd(6, 14), absent()]);
    with_quic[1].member.peer_urls = vec!["quic://127.0.0.1:2".to_owned()];
    assert!(
        joining(&with_quic).is_err_and(|refusal| refusal.to_string().contains("without quic://"))
    );
}

#[test]
fn a_cluster_is_founded_for_the_lowest_version_of_etcd_among_its_founders() {
    assert_eq!(founding(&others([absent(), failed(), released(), etcdd(None, 0)])), Ok(None));
    let at = |minor| Ok(Some(Version { major: 3, minor, patch: 0 }));
    let undecided = |minor, version| Finding::Runs(PeerProgram::Etcd([3, minor, 9]), version);
    assert_eq!(founding(&others([undecided(7, None), undecided(6, Some([3, 0, 0]))])), at(6));
    assert_eq!(founding(&others([absent(), etcdd(Some([3, 5, 0]), 0)])), at(5));
    assert!(
        founding(&others([out_of_reach()]))
            .is_err_and(|why| why.to_string().contains("transport-etcd"))
    );
}

#[test]
fn the_conversion_is_open_only_beside_suitable_members() {
    let decide = |findings: [Finding; 2]| converting(&others(findings), Flags::default());
    for running in [etcd(6, 14), etcdd(Some([3, 5, 0]), 0), etcdd(None, 7)] {
        assert!(matches!(
            decide([failed(), running]),
            Ok(Some(Others::Running { outdated: None }))
        ));
    }
    for stopped in [
        [absent(), Finding::Closing],
        [Finding::NotProbed, Finding::NotProbed],
        [etcd(6, 14), released()],
        [etcd(6, 14), etcdd(None, 2)],
    ] {
        assert!(matches!(decide(stopped), Ok(Some(Others::Stopped))));
    }
    assert!(
        decide([absent(), etcd(3, 27)]).is_err_and(|why| why.to_string().contains("etcd 3.3.27"))
    );
    let refusal = decide([out_of_reach(), Finding::NotProbed]).expect_err("etcd runs");
    assert!(
        refusal.to_string().contains("needs a build with the feature transport-etcd"),
        "{refusal}"
    );
}

#[test]
fn the_conversion_waits_until_a_member_runs_or_a_majority_has_left_etcd() {
    let decide =
        |others: &[ProbedPeer]| converting(others, Flags::default()).expect("none is refused");
    assert_eq!(decide(&others([absent(), absent()])), None);
    assert_eq!(decide(&others([absent(), failed()])), None);
    assert_eq!(decide(&others([Finding::Waiting, absent(), absent()])), None);
    assert_eq!(decide(&others([Finding::Waiting, failed()])), Some(Others::Stopped));
    let running = Some(Others::Running { outdated: None });
    assert_eq!(decide(&others([Finding::Waiting, etcd(6, 14)])), running);

    let mut with_learner = others([Finding::Waiting, absent()]);
    with_learner[0].member.is_learner = true;
    assert_eq!(decide(&with_learner), None);
    let mut only_voter = others([absent()]);
    only_voter[0].member.is_learner = true;
    assert_eq!(decide(&only_voter), Some(Others::Stopped));
}

#[test]
fn no_majority_closes_the_cluster_while_a_member_converts_for_an_open_one() {
    let decide = |findings: [Finding; 2]| converting(&others(findings), Flags::default());
    assert_eq!(decide([Finding::Opening, Finding::Waiting]), Ok(None));
    for running in [etcd(6, 14), etcdd(Some([3, 6, 0]), 0)] {
        let open = Ok(Some(Others::Running { outdated: None }));
        assert_eq!(decide([Finding::Opening, running]), open);
    }
    assert!(joining(&others([Finding::Opening, absent()])).is_err());
}

#[test]
fn a_member_counts_as_opening_until_it_answers_again() {
    let earlier = others([Finding::Opening, Finding::Waiting]);
    for (finding, is_opening) in
        [(absent(), true), (failed(), true), (Finding::Waiting, false), (etcd(6, 14), false)]
    {
        let mut later = others([finding, absent()]);
        remember_opening(&mut later, &earlier);
        assert_eq!((later[0].is_opening(), later[1].is_opening()), (is_opening, false));
    }
}

#[test]
fn a_member_that_forces_a_new_cluster_is_converted_whatever_the_others_do() {
    let forced = Flags { force_new: true, ..Flags::default() };
    for finding in [etcd(6, 14), etcd(3, 27), failed()] {
        assert!(matches!(converting(&others([finding]), forced), Ok(Some(Others::Stopped))));
    }
}

#[test]
fn an_outdated_etcd_is_named_unless_it_is_allowed() {
    let others = others([etcd(5, 33), etcd(5, 1)]);
    let outdated = |flags: Flags| match converting(&others, flags) {
        Ok(Some(Others::Running { outdated })) => outdated,
        _ => panic!("the other members run"),
    };
    let named = "member 2 at http://127.0.0.1:2 runs etcd 3.5.1";
    assert_eq!(outdated(Flags::default()).as_deref(), Some(named));
    assert_eq!(outdated(Flags { allows_outdated_etcd: true, ..Flags::default() }), None);
    let releases: Vec<_> = others.iter().map(ProbedPeer::outdated_release).collect();
    assert_eq!(releases, [None, Some([3, 5, 1])]);
    let remedy = "upgrade it to etcd 3.5.30 or later, or set --unsafe-allow-outdated-etcd";
    assert!(outdated_etcd(NodeId(2), [3, 5, 1]).ends_with(remedy));
}
