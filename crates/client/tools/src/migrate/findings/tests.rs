use proto::etcdserverpb::{Member, StatusResponse};

use super::{MemberFacts, MemberSoftware, MigrationFacts, MigrationSeverity, V2Keys, evaluate};
use crate::QueryError;

/// Returns the facts of three healthy voters with authentication and just enough disk space.
fn cluster(version: &str) -> MigrationFacts {
    let member = |id| MemberFacts {
        list_entry: Member {
            id,
            name: format!("m{id}"),
            peer_urls: vec![format!("https://m{id}:2380")],
            ..Member::default()
        },
        software: MemberSoftware::Etcd(version.to_owned()),
        status: Some(StatusResponse { db_size: 1_000, ..StatusResponse::default() }),
        v2_keys: V2Keys::NotServed,
        metrics: Ok(String::new()),
        dial_error: None,
    };
    MigrationFacts {
        members: (1..=3).map(member).collect(),
        has_auth: Ok(true),
        has_etcd_3_4_users: Ok(false),
        is_downgrading: Ok(false),
        differences: Vec::new(),
        reserved_bytes: 0,
        free_bytes: Some(3_000),
    }
}

fn texts(facts: &MigrationFacts, severity: MigrationSeverity) -> Vec<String> {
    let found = evaluate(facts).into_iter().filter(|finding| finding.severity == severity);
    found.map(|finding| finding.text).collect()
}

/// Asserts that applying `change` to a healthy cluster produces a finding that contains `expected`.
#[track_caller]
fn assert_found(
    severity: MigrationSeverity,
    expected: &str,
    change: impl FnOnce(&mut MigrationFacts),
) {
    let mut facts = cluster("3.6.14");
    change(&mut facts);
    let findings_text = texts(&facts, severity);
    assert!(
        findings_text.iter().any(|text| text.contains(expected)),
        "{expected}: {findings_text:?}"
    );
    assert_eq!(
        texts(&facts, MigrationSeverity::Problem).is_empty(),
        severity != MigrationSeverity::Problem
    );
}

#[test]
fn a_healthy_cluster_passes_even_if_a_member_already_runs_etcdd() {
    let mut facts = cluster("3.6.14");
    assert_eq!(texts(&facts, MigrationSeverity::Ok).len(), evaluate(&facts).len());
    facts.members[0].software = MemberSoftware::Etcdd;
    assert_eq!(texts(&facts, MigrationSeverity::Ok).len(), evaluate(&facts).len());
}

#[test]
fn migration_blockers_are_reported_as_problems() {
    let problem = MigrationSeverity::Problem;
    assert_found(problem, "member 2 (m2) does not answer", |facts| facts.members[1].status = None);
    assert_found(problem, "alarm:NOSPACE", |facts| {
        facts.members[0].status.get_or_insert_default().errors.push("alarm:NOSPACE".to_owned());
    });
    for version in ["3.3.27", "3.8.0-rc.1", "three"] {
        assert_found(problem, "only beside etcd 3.4 to 3.7", |facts| *facts = cluster(version));
    }
    assert_found(problem, "etcd 3.6 and 3.7", |facts| {
        facts.members[0].software = MemberSoftware::Etcd("3.7.1".to_owned());
    });
    assert_found(problem, "downgrade cancel", |facts| facts.is_downgrading = Ok(true));
    assert_found(problem, "no leader", |facts| {
        facts.has_auth = Err(QueryError::other("no leader"))
    });
    assert_found(problem, "auth disable", |facts| *facts = cluster("3.4.45"));
    assert_found(problem, "upgrade to 3.5.30", |facts| *facts = cluster("3.5.1"));
    assert_found(problem, "member update", |facts| {
        facts.members[0].list_entry.peer_urls = vec!["no URL".to_owned()];
    });
    assert_found(problem, "disk space", |facts| facts.free_bytes = Some(2_999));
}

#[test]
fn unreachable_peer_ports_block_a_migration_only_if_a_member_needs_them() {
    let block = |facts: &mut MigrationFacts, count| {
        for member in &mut facts.members[..count] {
            member.dial_error = Some("i/o timeout".to_owned());
        }
    };
    let expected = "cannot dial member 1 (m1) (i/o timeout)";
    assert_found(MigrationSeverity::Problem, expected, |facts| block(facts, 2));
    // Behind NAT, a machine may be unable to reach its own advertised address.
    assert_found(MigrationSeverity::Warning, expected, |facts| block(facts, 1));
    // An operator's workstation need not reach any peer port.
    assert_found(MigrationSeverity::Warning, expected, |facts| {
        facts.free_bytes = None;
        block(facts, 3);
    });
}

#[test]
fn migration_risks_are_reported_as_warnings() {
    let warning = MigrationSeverity::Warning;
    assert_found(warning, "during an alarm", |facts| *facts = cluster("3.5.33"));
    assert_found(warning, "begins or ends, so its data could differ: after an alarm", |facts| {
        *facts = MigrationFacts { has_auth: Ok(false), ..cluster("3.5.33") };
    });
    assert_found(warning, "upgrade to 3.4.25", |facts| {
        *facts = MigrationFacts { has_auth: Ok(false), ..cluster("3.4.23") };
    });
    assert_found(warning, "user passwd", |facts| facts.has_etcd_3_4_users = Ok(true));
    assert_found(warning, "has users (no leader)", |facts| {
        facts.has_etcd_3_4_users = Err(QueryError::other("no leader"));
    });
    assert_found(warning, "--enable-v2", |facts| facts.members[0].v2_keys = V2Keys::Listed(0));
    assert_found(warning, "has v2 keys", |facts| facts.members[2].v2_keys = V2Keys::Listed(1));
    assert_found(warning, "is a learner", |facts| facts.members[0].list_entry.is_learner = true);
    assert_found(warning, "fewer than 3 voters", |facts| facts.members.truncate(2));
    assert_found(warning, "--data-dir", |facts| facts.free_bytes = None);
}
