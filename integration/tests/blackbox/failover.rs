//! Tests leader failover while clients of every member write, read and renew a lease.

use std::time::Duration;

use integration::{
    Client, Cluster, PinnedLoad, Relay, Server, Tools, WAIT_MAX, eventually, free_address,
    retry_if_flaky,
};

use crate::chaos::env_number;

/// The number of kills and freezes if `ETCDD_ROUNDS` is not set. `cargo xtask integration failover`
/// sets it.
const ROUNDS: usize = 4;

const MEMBERS: usize = 3;

#[derive(Clone, Copy, Debug)]
enum Fault {
    Kill,
    Freeze,
    Terminate,
}

#[test]
fn kills_and_freezes_of_the_leader_cause_no_error_at_other_members() {
    let rounds = env_number("ETCDD_ROUNDS").unwrap_or(ROUNDS);
    let faults: Vec<Fault> =
        [Fault::Kill, Fault::Freeze].into_iter().cycle().take(rounds).collect();
    check_failovers(&[], &faults);
}

#[test]
fn sigterm_of_the_leader_causes_no_error_at_other_members() {
    check_failovers(&[], &[Fault::Terminate]);
}

#[test]
fn a_kill_of_the_leader_over_quic_causes_no_error_at_other_members() {
    check_failovers(&["--peer-transport=quic"], &[Fault::Kill]);
}

#[test]
fn a_failover_alongside_etcd_applies_nothing_twice() {
    let etcd = Server::at(Tools::installed().etcd("3.6"));
    retry_if_flaky(|| {
        let mut cluster = Cluster::prepare(&etcd, MEMBERS, &[]);
        cluster.start_etcd();
        check_mixed_failovers(cluster);
    });
}

/// The followers' connections to the leader close, and new ones are refused, but the leader's
/// outbound connections stay open.
#[test]
fn restarting_a_proxy_in_front_of_the_leader_causes_no_election() {
    let server = Server::under_test();
    // The relay must be back before the leader has gone without a quorum for an election timeout.
    let mut cluster = Cluster::prepare(server, MEMBERS, &["--election-timeout=3000"]);
    let advertised = cluster.members[0].peer_url.replace("http://", "");
    let hidden = [format!("http://{}", free_address())];
    cluster.members[0].add_flag(format!("--listen-peer-urls={}", hidden[0]));
    let start_relay = || Relay::gateway_at(&advertised, server, &hidden, &["--retry-delay=50ms"]);
    let mut relay = start_relay();
    cluster.start_all();
    // Retry, because a stalled test machine can also cause an election.
    eventually(WAIT_MAX, "a restart of the relay within one term", || {
        cluster.make_leader(0);
        let before = term_after_writes(&cluster);
        relay.process.kill();
        // This put only passes time, because no acknowledgement reaches the leader. A premature
        // election would finish before the put times out.
        let leader = vec![cluster.members[0].client_url.clone()];
        let put_result = Client::with_timeout(leader, Duration::from_millis(400)).put("a", "");
        relay = start_relay();
        let after = term_after_writes(&cluster);
        let is_same_term = after == before;
        is_same_term.then_some(()).ok_or(format!("term {before}, {put_result:?}, term {after}"))
    });
}

/// Completes a write through each member, and returns the highest term among them.
fn term_after_writes(cluster: &Cluster) -> u64 {
    let terms = cluster.members.iter().map(|member| {
        let mut client = member.client();
        eventually(WAIT_MAX, "a put", || client.put("a", ""));
        eventually(WAIT_MAX, "a status", || client.status()).raft_term
    });
    terms.max().expect("a cluster has members")
}

/// Starts a cluster, and injects each fault into its leader. No request to another member may fail.
fn check_failovers(flags: &[&str], faults: &[Fault]) {
    retry_if_flaky(|| {
        let mut cluster = Cluster::start_with(MEMBERS, flags);
        let load = PinnedLoad::start(cluster.endpoints());
        for &fault in faults {
            fail_leader(&mut cluster, &load, fault);
        }
        assert_eq!(load.finish(), 0, "requests have failed at members without a fault");
        cluster.wait_for_same_hashes();
    });
}

/// Moves all members but the first to the build under test, and kills a leader of each
/// implementation. Requests may fail, because a member does not retry a proposal that it has
/// forwarded to the other implementation.
fn check_mixed_failovers(mut cluster: Cluster) {
    for member in &mut cluster.members[1..] {
        member.restart_as(Server::under_test());
    }
    cluster.make_leader(0);
    let load = PinnedLoad::start(cluster.endpoints());
    // One of the other members leads after the first fault.
    for _ in 0..2 {
        fail_leader(&mut cluster, &load, Fault::Kill);
    }
    println!("failures at members without a fault: {}", load.finish());
    cluster.wait_for_same_hashes();
}

/// Keeps the leader down until the other members serve their clients again, and then brings it
/// back.
fn fail_leader(cluster: &mut Cluster, load: &PinnedLoad, fault: Fault) {
    let leader = cluster.leader();
    let member = &mut cluster.members[leader];
    println!("{fault:?}: {}", member.name);
    load.begin_fault(leader);
    match fault {
        Fault::Kill => member.kill(),
        Fault::Freeze => member.pause(),
        Fault::Terminate => {
            member.terminate();
        }
    }
    (0..MEMBERS).filter(|&other| other != leader).for_each(|other| load.wait_for_responses(other));
    match fault {
        Fault::Freeze => member.resume(),
        Fault::Kill | Fault::Terminate => member.start(),
    }
    load.end_fault(leader);
}
