//! Tests read replicas: learners with `--learner-serves`, which serve all calls but do not count
//! toward the quorum.

use std::time::Duration;

use integration::{
    Client, Cluster, Consistency, Etcdctl, JoinMode, Load, Server, Tools, WAIT_MAX, eventually,
};
use serde_json::{Value, json};
use ureq::Agent;

const LEARNER_SERVES: &str = "--learner-serves";

/// Without this flag, members can be added only after a few seconds.
const NO_RECONFIG_CHECK: &str = "--strict-reconfig-check=false";

#[test]
fn a_replica_serves_all_calls_and_an_ordinary_learner_does_not() {
    let flags = [NO_RECONFIG_CHECK, "--max-learners=2", "--enable-v2", "--bcrypt-cost=4"];
    let mut cluster = Cluster::start_with(1, &flags);
    let replica = add_replica(&mut cluster);
    let learner = cluster.add_and_start(JoinMode::AsLearner);
    let endpoints = cluster.endpoints();
    let at = |position: usize| cluster.etcdctl("3.5.1").to(&endpoints[position..=position]);
    let voter = at(0);
    let ctl = at(replica);
    at(learner).wait_for_rejection(&["get", "k"], "rpc not supported for learner");
    let readiness = |position: usize| cluster.members[position].client().http_get("readyz");
    assert_eq!(readiness(learner).expect("it answers").0, 503);
    assert_eq!(readiness(replica), Ok((200, "ok\n".to_owned())));
    assert_eq!(ctl.json(&["endpoint", "status"])[0]["Status"]["isLearner"], true);
    ctl.run(&["endpoint", "health"]);
    assert_eq!(ctl.run(&["member", "list"]).lines().count(), 3);

    let watch = ctl.spawn(&["watch", "k", "--rev=1"]);
    voter.run(&["put", "k", "from-the-voter"]);
    watch.wait_for_line("from-the-voter", WAIT_MAX).expect("the event arrives");
    check_leases(&ctl, &voter);
    assert_eq!(ctl.run(&["lock", "--ttl=600", "mutex", "echo", "held"]), "held\n");
    check_http(&endpoints[replica]);

    ctl.run(&["user", "add", "root:secret"]);
    ctl.run(&["auth", "enable"]);
    ctl.run(&["--user=root:secret", "put", "k", "as-root"]);
    assert!(ctl.try_run(&["get", "k"]).is_err(), "a caller without a login has read a key");
}

#[test]
fn a_replica_is_not_promoted_and_members_agree_despite_different_max_learners() {
    let mut cluster =
        Cluster::prepare(Server::under_test(), 2, &[NO_RECONFIG_CHECK, "--auto-promote-learners"]);
    cluster.members[0].add_flag("--max-learners=2".to_owned());
    cluster.start_all();
    cluster.make_leader(0);
    let replica = add_replica(&mut cluster);
    let etcdctl = cluster.own_etcdctl();
    let url = format!("--peer-urls=http://{}", integration::free_address());
    let add = ["member", "add", "second", "--learner", &url];
    eventually(WAIT_MAX, "a learner", || etcdctl.to(&cluster.endpoints()[..1]).try_run(&add));
    for position in [0, 1, replica] {
        let listed = etcdctl.to(&cluster.endpoints()[position..=position]).run(&["member", "list"]);
        assert_eq!(listed.matches(", true").count(), 2, "{listed}");
    }
}

#[test]
fn reads_at_a_replica_are_linearizable() {
    read_with_and_without_a_quorum("--consensus=raft");
}

#[test]
fn reads_at_a_replica_are_linearizable_with_raftrs() {
    read_with_and_without_a_quorum("--consensus=raftrs");
}

fn read_with_and_without_a_quorum(consensus: &str) {
    // With this timeout, the leader does not step down for a while after losing its quorum.
    let mut cluster =
        Cluster::start_with(3, &[NO_RECONFIG_CHECK, consensus, "--election-timeout=5000"]);
    let replica = add_replica(&mut cluster);
    let leader = cluster.leader();
    check_reads(&cluster, leader, replica);

    let url = cluster.members[replica].client_url.clone();
    for follower in (0..3).filter(|position| *position != leader) {
        cluster.members[follower].kill();
    }
    let mut impatient = Client::with_timeout(vec![url], Duration::from_secs(1));
    let read = impatient.get("k", Consistency::Linearizable);
    assert!(read.is_err(), "{consensus}: a leader and a learner are no quorum: {read:?}");
    let stale = cluster.members[replica].client().get("k", Consistency::Serializable);
    assert!(matches!(stale, Ok(Some(_))), "{stale:?}");
}

#[test]
fn writes_through_a_replica_survive_a_leader_failure() {
    let mut cluster = Cluster::start_with(3, &[NO_RECONFIG_CHECK]);
    let replica = add_replica(&mut cluster);
    let load = Load::start("load", vec![cluster.members[replica].client_url.clone()], 4);
    load.wait_for_more(50);
    cluster.kill_leader();
    cluster.leader();
    load.wait_for_more(50);
    let ledger = load.finish();
    // No write has been applied twice.
    ledger.check_exclusive(
        "load/",
        &mut cluster.members[replica].client(),
        Consistency::Linearizable,
    );
    cluster.wait_for_same_hashes();
}

#[test]
fn a_replica_serves_for_a_leader_that_runs_etcd() {
    let etcd = Server::at(Tools::installed().etcd("3.7"));
    let mut cluster = Cluster::prepare(&etcd, 1, &[NO_RECONFIG_CHECK]);
    cluster.start_etcd();
    let replica = add_replica(&mut cluster);
    check_reads(&cluster, 0, replica);
    let ctl = cluster.etcdctl("3.5.1");
    let endpoints = cluster.endpoints();
    check_leases(&ctl.to(&endpoints[replica..]), &ctl.to(&endpoints[..1]));
}

/// Adds and starts a read replica that runs the server under test. Returns its index in `members`.
pub(crate) fn add_replica(cluster: &mut Cluster) -> usize {
    let position = cluster.add(JoinMode::AsLearner);
    let member = &mut cluster.members[position];
    member.replace_binary(Server::under_test());
    member.add_flag(LEARNER_SERVES.to_owned());
    member.start();
    position
}

/// Checks that each read at the replica sees the write that a voter has just acknowledged.
fn check_reads(cluster: &Cluster, voter: usize, replica: usize) {
    let [mut writer, mut reader] = [voter, replica].map(|at| cluster.members[at].client());
    for round in 0..50 {
        let revision = eventually(WAIT_MAX, "a put", || writer.put("k", &round.to_string()));
        let read = eventually(WAIT_MAX, "a read", || reader.get("k", Consistency::Linearizable));
        assert!(read.as_ref().is_some_and(|read| read.mod_revision >= revision), "{read:?}");
    }
}

/// Uses a lease through the replica, although only the leader can renew a lease or report its
/// remaining TTL.
fn check_leases(replica: &Etcdctl, voter: &Etcdctl) {
    let id = replica.json(&["lease", "grant", "600"])["ID"].as_i64();
    let lease = format!("{:x}", id.expect("a lease has an id"));
    replica.run(&["put", "leased", "here", &format!("--lease={lease}")]);
    assert!(replica.run(&["lease", "keep-alive", "--once", &lease]).contains("TTL(600)"));
    assert!(replica.run(&["lease", "timetolive", "--keys", &lease]).contains("[leased]"));
    assert_eq!(voter.run(&["get", "leased", "--print-value-only"]), "here\n");
    replica.run(&["lease", "revoke", &lease]);
    assert_eq!(voter.run(&["get", "leased"]), "");
}

/// Writes and reads through the JSON gateway and the v2 API.
fn check_http(url: &str) {
    let agent = Agent::config_builder().proxy(None).build().new_agent();
    let post = |path: &str, body: Value| {
        let response = agent.post(format!("{url}/v3/{path}")).send(body.to_string());
        response.expect(path).body_mut().read_to_string().expect("the body is complete")
    };
    post("kv/put", json!({ "key": "anNvbg==", "value": "aGVyZQ==" }));
    assert!(post("kv/range", json!({ "key": "anNvbg==" })).contains("aGVyZQ=="));
    let put = agent.put(format!("{url}/v2/keys/old")).send_form([("value", "stored")]);
    put.expect("the v2 API accepts a write");
    let mut response = agent.get(format!("{url}/v2/keys/old?quorum=true")).call().expect("a read");
    assert!(response.body_mut().read_to_string().expect("the body is complete").contains("stored"));
}
