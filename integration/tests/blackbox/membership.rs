//! Adds, promotes, replaces and removes members while clients write.

use integration::{Cluster, Consistency, JoinMode, Load, WAIT_MAX, eventually, retry_if_flaky};

#[test]
fn a_cluster_grows_from_one_to_three_and_back() {
    retry_if_flaky(|| {
        let mut cluster = Cluster::start(1);
        let load = Load::start("load", cluster.endpoints(), 4);
        load.wait_for_more(50);

        let voter = cluster.add_and_start(JoinMode::AsVoter);
        load.set_endpoints(cluster.endpoints());
        load.wait_for_more(50);
        check_learners(&mut cluster, &[]);

        let learner = cluster.add_and_start(JoinMode::AsLearner);
        load.set_endpoints(cluster.endpoints());
        load.wait_for_more(50);
        check_learners(&mut cluster, &[learner]);
        let refused = cluster.members[learner].client().get("any", Consistency::Linearizable);
        let failure = refused.expect_err("a learner serves no linearizable reads");
        assert!(failure.has_message("etcdserver: rpc not supported for learner"), "{failure}");
        cluster.promote(learner);
        check_learners(&mut cluster, &[]);
        load.wait_for_more(50);

        // A cluster of three voters tolerates the loss of one.
        cluster.members[voter].kill();
        load.wait_for_more(50);
        cluster.members[voter].start();
        cluster.leader();

        // The leader is removed first, so that the others must elect a new one.
        let leader = cluster.leader();
        let status = cluster.remove(leader);
        assert!(status.success(), "a removed member exits with {status}");
        load.wait_for_more(50);
        let left = cluster.running();
        let leader = cluster.leader();
        let follower = left.into_iter().find(|&position| position != leader).expect("two are left");
        let status = cluster.remove(follower);
        assert!(status.success(), "a removed member exits with {status}");
        load.set_endpoints(cluster.running_endpoints());
        load.wait_for_more(50);

        let ledger = load.finish();
        let mut client = cluster.members[leader].client();
        ledger.check_exclusive("load/", &mut client, Consistency::Linearizable);
        let etcdctl = cluster.etcdctl("3.5.1").to(&cluster.running_endpoints());
        assert_eq!(etcdctl.run(&["member", "list"]).lines().count(), 1);
        // The last member is a working cluster by itself, even after a restart.
        cluster.members[leader].restart();
        ledger.check("load/", &mut client, Consistency::Linearizable);
        println!(
            "1 → 2 (voter) → 3 (learner, promoted) → 2 (leader removed) → 1; {} writes",
            ledger.len()
        );
    });
}

#[test]
fn a_dead_member_is_replaced() {
    retry_if_flaky(|| {
        let mut cluster = Cluster::start(3);
        let load = Load::start("load", cluster.endpoints(), 4);
        load.wait_for_more(50);
        let dead = cluster.kill_leader();
        cluster.leader();
        load.wait_for_more(50);

        let etcdctl = cluster.etcdctl("3.5.1").to(&cluster.running_endpoints());
        let list = etcdctl.run(&["member", "list"]);
        let name = format!(", {}, ", cluster.members[dead].name);
        let line = list
            .lines()
            .find(|line| line.contains(&name))
            .expect("the list contains the dead member");
        let id = line.split(',').next().expect("a line begins with an id");
        etcdctl.remove_member(id);

        // A removed member cannot return. The others reject its connections, and it exits.
        cluster.members[dead].spawn();
        let status = cluster.members[dead].wait_for_exit();
        load.wait_for_more(50);

        let new = cluster.add_and_start(JoinMode::AsLearner);
        cluster.promote(new);
        load.set_endpoints(cluster.running_endpoints());
        load.wait_for_more(50);
        let ledger = load.finish();
        cluster.check_same_data();
        for position in cluster.running() {
            let mut client = cluster.members[position].client();
            ledger.check_exclusive("load/", &mut client, Consistency::Serializable);
        }
        println!(
            "a dead member was removed, rejected ({status}) and replaced; {} writes",
            ledger.len()
        );
    });
}

#[test]
fn changes_that_would_harm_are_refused() {
    retry_if_flaky(try_harmful_changes);
}

fn try_harmful_changes() {
    let mut cluster = Cluster::start(3);
    let etcdctl = cluster.etcdctl("3.5.1");
    let refused = |arguments: &[&str], reason: &str| etcdctl.wait_for_rejection(arguments, reason);
    let taken = format!("--peer-urls={}", cluster.members[0].peer_url);
    refused(&["member", "add", "again", &taken], "etcdserver: Peer URLs already exists");
    refused(&["member", "remove", "1234"], "etcdserver: member not found");
    let voter = format!("{:x}", cluster.member_id(1));
    refused(&["member", "promote", &voter], "etcdserver: can only promote a learner member");

    // A learner that was never started cannot be promoted. A cluster can have only one learner.
    let added = eventually(WAIT_MAX, "member add", || {
        etcdctl.try_run(&["member", "add", "absent", "--learner", "--peer-urls=http://127.0.0.1:1"])
    });
    let id = added.split_whitespace().nth(1).expect("Member <id> added");
    refused(
        &["member", "promote", id],
        "etcdserver: can only promote a learner member which is in sync with leader",
    );
    refused(
        &["member", "add", "second", "--learner", "--peer-urls=http://127.0.0.1:2"],
        "etcdserver: too many learner members in cluster",
    );
    etcdctl.remove_member(id);
    // None of the attempts that timed out has taken effect.
    assert_eq!(etcdctl.run(&["member", "list"]).lines().count(), 3);

    // With one of three members down, removing either of the other two would lose the quorum.
    let away = cluster.leader();
    cluster.members[away].kill();
    cluster.leader();
    let running = cluster.running();
    let one = format!("{:x}", cluster.member_id(running[0]));
    let live = etcdctl.to(&cluster.running_endpoints());
    let error = live.try_run(&["member", "remove", &one]).expect_err("a refusal");
    assert!(
        error.contains("etcdserver: unhealthy cluster")
            || error.contains("re-configuration failed"),
        "{error}"
    );
    println!(
        "refused: a URL twice, unknown members, early promotion, a second learner, a lost majority"
    );
}

/// Checks which of the running members report that they are learners.
fn check_learners(cluster: &mut Cluster, expected: &[usize]) {
    let statuses = eventually(WAIT_MAX, "statuses", || cluster.statuses());
    let learners: Vec<usize> = statuses
        .iter()
        .filter(|(_, status)| status.is_learner)
        .map(|(position, _)| *position)
        .collect();
    assert_eq!(learners, expected);
}

#[test]
fn only_a_running_learner_is_promoted_automatically() {
    let mut cluster = Cluster::start_with(1, &["--auto-promote-learners", "--max-learners=2"]);
    cluster.add(JoinMode::AsLearner);
    let running = cluster.add_and_start(JoinMode::AsLearner);
    let mut client = cluster.members[running].client();
    eventually(WAIT_MAX, "the promotion", || match client.status() {
        Ok(status) if !status.is_learner => Ok(()),
        other => Err(format!("{other:?}")),
    });
    let listed = cluster.etcdctl("3.5.1").to(&cluster.endpoints()[..1]).run(&["member", "list"]);
    assert_eq!(listed.lines().filter(|line| line.ends_with("true")).count(), 1, "{listed}");
}
