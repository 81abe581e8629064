//! Tests that the members of a journal cluster join and leave without `member add`, and that the
//! member list follows.

use integration::postgres::Postgres;
use integration::{Cluster, WAIT_MAX, eventually, free_address};

use super::{SHORT_TIMEOUTS, etcdctl_at, has_key, put};

#[test]
fn members_join_and_leave_and_data_survives_with_no_members() {
    let database = Postgres::start();
    let mut cluster = Cluster::prepare_journaled(&database.url(), 4, &SHORT_TIMEOUTS);
    for (position, listed) in ["m0", "m0 m1", "m0 m1 m2"].into_iter().enumerate() {
        cluster.members[position].start();
        wait_for_list(&cluster, 0, listed);
    }
    put(&cluster.members[2], "with-three");
    let url = format!("--peer-urls=http://{}", free_address());
    etcdctl_at(&cluster, 1).wait_for_rejection(&["member", "add", "other", &url], "not capable");

    // A member that stops gracefully unregisters before it exits. Retry, because it cannot do so
    // without a leader.
    eventually(WAIT_MAX, "a member that unregisters", || {
        if !cluster.members[0].is_running() {
            cluster.members[0].start();
        }
        cluster.terminate(0);
        check_list(&cluster, 1, "m1 m2")
    });
    cluster.members[1].kill();
    // There is no quorum to lose, so one of three members is enough.
    put(&cluster.members[2], "with-one");
    wait_for_list(&cluster, 2, "m2");

    cluster.terminate(2);
    cluster.members[3].start();
    assert!(has_key(&cluster.members[3], "with-three") && has_key(&cluster.members[3], "with-one"));
    wait_for_list(&cluster, 3, "m3");
    cluster.start_all();
    wait_for_list(&cluster, 1, "m0 m1 m2 m3");
    cluster.check_same_data();
}

#[test]
fn a_leader_that_was_frozen_beyond_its_expiry_returns_as_a_new_member() {
    let database = Postgres::start();
    let mut cluster = Cluster::start_journaled(&database.url(), 2, &SHORT_TIMEOUTS);
    let frozen = cluster.leader();
    let other = 1 - frozen;
    let former_id = cluster.member_id(frozen);
    cluster.members[frozen].pause();
    put(&cluster.members[other], "meanwhile");
    wait_for_list(&cluster, other, &format!("m{other}"));

    cluster.members[frozen].resume();
    assert!(has_key(&cluster.members[frozen], "meanwhile"), "the former leader's read is stale");
    cluster.members[frozen].wait_for_log(&["starting again as a new member"]);
    wait_for_list(&cluster, frozen, "m0 m1");
    assert_ne!(cluster.member_id(frozen), former_id);
    put(&cluster.members[frozen], "afterwards");
    cluster.check_same_data();
}

#[test]
fn a_member_with_an_engine_in_memory_loads_its_state_at_each_start() {
    let database = Postgres::start();
    let flags = [SHORT_TIMEOUTS[0], SHORT_TIMEOUTS[1], "--backend=memory"];
    let mut cluster = Cluster::start_journaled(&database.url(), 1, &flags);
    put(&cluster.members[0], "before-a-kill");
    cluster.members[0].kill();
    cluster.start_all();
    put(&cluster.members[0], "before-a-stop");
    cluster.terminate(0);
    cluster.start_all();
    assert!(
        has_key(&cluster.members[0], "before-a-kill")
            && has_key(&cluster.members[0], "before-a-stop")
    );
}

#[track_caller]
fn wait_for_list(cluster: &Cluster, position: usize, expected: &str) {
    eventually(WAIT_MAX, expected, || check_list(cluster, position, expected));
}

/// Checks that a member lists exactly the `expected` names, which are sorted and separated by
/// spaces.
fn check_list(cluster: &Cluster, position: usize, expected: &str) -> Result<(), String> {
    let listed = etcdctl_at(cluster, position).try_run(&["member", "list"])?;
    let mut names: Vec<&str> = listed.lines().filter_map(|line| line.split(", ").nth(2)).collect();
    names.sort_unstable();
    if names.join(" ") == expected { Ok(()) } else { Err(listed) }
}

#[test]
fn a_member_that_only_joins_creates_nothing_in_an_empty_database() {
    let database = Postgres::start();
    let mut cluster = Cluster::prepare_journaled(&database.url(), 1, &SHORT_TIMEOUTS);
    let member = &mut cluster.members[0];
    member.add_flag("--initial-cluster-state=existing".to_owned());
    member.fail_to_start(&["fatal", "existing"]);
    let tables = database.sql("select count(*) from pg_tables where schemaname = 'public'");
    assert_eq!(tables.trim(), "0");
}

#[test]
fn a_mistyped_cluster_name_gets_a_warning_with_the_other_names() {
    let database = Postgres::start();
    let start = |flag| Cluster::start_journaled(&database.url(), 1, &[flag]);
    drop(start("--journal-cluster=production"));
    start("--journal-cluster=prodution").members[0].wait_for_log(&["other-clusters", "production"]);
}

#[test]
fn an_unreachable_member_logs_its_peer_url() {
    let database = Postgres::start();
    let mut cluster = Cluster::prepare_journaled(&database.url(), 2, &SHORT_TIMEOUTS);
    cluster.members[0].start();
    let member = &mut cluster.members[1];
    let url = format!("http://{}", free_address());
    member.add_flag(format!("--initial-advertise-peer-urls={url}"));
    member.spawn();
    member.wait_for_log(&["not serving clients yet", &url]);
}
