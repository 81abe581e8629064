//! Tests clusters of one to seven members, with and without a quorum.

use std::thread;

use integration::{Client, Cluster, Consistency, Load, RequestError, WAIT_MAX, eventually};

#[test]
fn one_member_tolerates_no_failure() {
    check_fault_tolerance(1);
}

#[test]
fn two_members_tolerate_no_failure() {
    check_fault_tolerance(2);
}

#[test]
fn three_members_tolerate_one_failure() {
    check_fault_tolerance(3);
}

#[test]
fn four_members_tolerate_one_failure() {
    check_fault_tolerance(4);
}

#[test]
fn five_members_tolerate_two_failures() {
    check_fault_tolerance(5);
}

#[test]
fn six_members_tolerate_two_failures() {
    check_fault_tolerance(6);
}

#[test]
fn seven_members_tolerate_three_failures() {
    check_fault_tolerance(7);
}

/// gRPC status codes.
const DEADLINE_EXCEEDED: i64 = 4;
const UNAVAILABLE: i64 = 14;

fn check_fault_tolerance(members: usize) {
    let mut cluster = Cluster::start(members);
    let load = Load::start("load", cluster.endpoints(), 4);
    load.wait_for_more(50);

    let tolerated = (members - 1) / 2;
    for _ in 0..tolerated {
        cluster.kill_leader();
    }
    cluster.leader();
    load.wait_for_more(50);
    check_writes_succeed(&mut cluster);

    // After one more kill, the remaining members have no quorum.
    cluster.kill_leader();
    let survivors = cluster.running();
    check_only_serializable_reads_succeed(&cluster, &survivors);

    cluster.start_all();
    cluster.leader();
    load.wait_for_more(50);
    check_writes_succeed(&mut cluster);
    let ledger = load.finish();
    cluster.check_same_data();
    for member in &cluster.members {
        ledger.check("load/", &mut member.client(), Consistency::Serializable);
    }
    println!(
        "members: {members}; {tolerated} killed: every write succeeded; {} killed: no write \
         succeeded, and {} members answered serializable reads; after the restart, each member has \
         the {} acknowledged writes",
        tolerated + 1,
        survivors.len(),
        ledger.len()
    );
}

/// Checks that writes to every running member succeed at the first attempt.
fn check_writes_succeed(cluster: &mut Cluster) {
    cluster.within_one_term(|cluster, _| {
        for position in cluster.running() {
            let member = &cluster.members[position];
            for i in 0..10 {
                let written = member.client().put(&format!("steady/{i}"), &member.name);
                written.map_err(|failure| format!("{}: {failure}", member.name))?;
            }
        }
        Ok(())
    });
}

fn check_only_serializable_reads_succeed(cluster: &Cluster, survivors: &[usize]) {
    // The requests run in parallel, because each one waits for its member's request timeout.
    thread::scope(|scope| {
        for &position in survivors {
            let member = &cluster.members[position];
            scope.spawn(|| {
                let mut client = member.client();
                match client.put("refused", "without a majority") {
                    Err(RequestError::Rejected { code: UNAVAILABLE, message })
                        if message.starts_with("etcdserver: request timed out") => {}
                    // As in etcd, this is the error if the member knows no leader.
                    Err(RequestError::Rejected { code: DEADLINE_EXCEEDED, message })
                        if message == "context deadline exceeded" => {}
                    other => panic!("{}: a write without a majority: {other:?}", member.name),
                }
            });
            scope.spawn(|| {
                let read = member.client().get("steady/0", Consistency::Linearizable);
                assert!(read.is_err(), "{}: a read without a majority: {read:?}", member.name);
            });
            scope.spawn(|| {
                let mut client = member.client();
                let read = client.get("steady/0", Consistency::Serializable);
                assert!(matches!(read, Ok(Some(_))), "{}: {read:?}", member.name);
                wait_until_leaderless(&mut client);
            });
        }
    });
}

fn wait_until_leaderless(client: &mut Client) {
    eventually(WAIT_MAX, "health without a leader", || match client.http_get("health") {
        Ok((503, text)) if text.contains("\"health\":\"false\"") => Ok(()),
        other => Err(format!("{other:?}")),
    });
    eventually(WAIT_MAX, "a status without a leader", || match client.status() {
        Ok(status) if status.leader == 0 && status.errors == ["etcdserver: no leader"] => Ok(()),
        other => Err(format!("{other:?}")),
    });
}
