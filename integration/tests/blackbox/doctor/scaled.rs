//! Tests `etcdctl doctor` on clusters with read replicas, and on clusters that use a journal (a log
//! in PostgreSQL) instead of Raft.

use harness::postgres::Postgres;
use integration::{Cluster, Server};

use super::Report;
use crate::replicas::add_replica;

/// Patterns that exclude the findings that apply only to Raft.
const NO_RAFT_FINDINGS: [&str; 4] =
    ["!quorum-lost", "!no-fault-tolerance", "!even-voters", "!slow-syncs"];

#[test]
fn a_journal_cluster_gets_journal_findings_but_no_quorum_findings() {
    let mut database = Postgres::start();
    let journal = format!("--journal={}", database.url());
    let flags = ["--consensus=journal", &journal, "--journal-cluster=doctor"];
    let mut cluster = Cluster::prepare(Server::under_test(), 2, &flags);
    for member in &mut cluster.members {
        member.remove_flags("--initial-cluster");
    }
    cluster.start_all();
    let etcdctl = cluster.own_etcdctl();
    let wait_for = |patterns: &[&str]| {
        Report::wait_for(
            &etcdctl,
            &["--command-timeout=2s"],
            &[patterns, &NO_RAFT_FINDINGS[..]].concat(),
        )
    };
    let healthy = ["!journal-fault", "!no-leader", "!member-down"];
    assert_eq!(wait_for(&healthy).0["survey"]["hasJournal"], true);

    database.kill();
    wait_for(&["journal-fault", "!no-leader"]).check_mentions("journal-fault", "cannot be reached");
    database.restart();
    wait_for(&healthy);
}

#[test]
fn a_read_replica_may_stay_a_learner_and_suffices_as_the_only_endpoint() {
    let mut cluster = Cluster::start_with(1, &["--strict-reconfig-check=false"]);
    let replica = add_replica(&mut cluster);
    let etcdctl = cluster.own_etcdctl().to(&cluster.endpoints()[replica..]);
    let healthy = ["!learner-for-long", "!member-down", "!hashes-differ", "!even-voters"];
    let report = Report::wait_for(&etcdctl, &["--threshold=learner-age=1ms"], &healthy);
    assert_eq!(report.0["survey"]["members"][1]["isReplica"], true, "{:#}", report.0);
}
