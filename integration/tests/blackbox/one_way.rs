//! Tests peer links on which only one of the two members can dial the other.

use integration::{Cluster, Etcdctl, Server, WAIT_MAX, eventually};

use crate::migration::{check_problem, put};
use crate::remedies::check_has_key;
use crate::secured::Certificates;

fn check_all_serve(cluster: &Cluster, step: &str) {
    for writer in &cluster.members {
        let key = format!("{step} through {}", writer.name);
        put(writer, &key);
        cluster.members.iter().for_each(|reader| check_has_key(reader, &key));
    }
}

fn update_peer_url(cluster: &mut Cluster, position: usize, url: &str) {
    let id = format!("{:x}", cluster.member_id(position));
    let flag = format!("--peer-urls={url}");
    let etcdctl = cluster.own_etcdctl();
    eventually(WAIT_MAX, "the update", || etcdctl.try_run(&["member", "update", &id, &flag]));
}

/// Restarts the first member on a different port from the one in its registered peer URL. Returns
/// the registered URL.
fn make_first_member_undialable(cluster: &mut Cluster) -> String {
    let member = &mut cluster.members[0];
    member.terminate();
    let (scheme, _) = member.peer_url.split_once(':').expect("it is a URL");
    let unregistered = format!("{scheme}://{}", harness::free_address());
    let registered = std::mem::replace(&mut member.peer_url, unregistered);
    member.start();
    registered
}

fn wait_for_finding(etcdctl: &Etcdctl, is_expected: bool) {
    eventually(WAIT_MAX, "the doctor's report", || {
        let report = String::from_utf8_lossy(&etcdctl.output(&["doctor"], "").stdout).into_owned();
        if report.contains("one-way peer link") == is_expected { Ok(()) } else { Err(report) }
    });
}

fn check_one_way_member(flags: &[&str]) -> Cluster {
    let mut cluster = Cluster::start_with(3, flags);
    let registered = make_first_member_undialable(&mut cluster);
    for leader in [1, 0] {
        cluster.make_leader(leader);
        check_all_serve(&cluster, &format!("led by {leader}"));
    }
    wait_for_finding(&cluster.own_etcdctl(), true);
    check_problem(&cluster.own_etcdctl(), "cannot dial");
    cluster.members[0].peer_url = registered;
    cluster.members[0].restart();
    wait_for_finding(&cluster.own_etcdctl(), false);
    cluster
}

#[test]
fn a_member_that_cannot_be_dialed_follows_leads_and_is_reported() {
    check_one_way_member(&[]).check_same_data();
}

#[test]
fn a_member_that_cannot_be_dialed_serves_over_quic() {
    check_one_way_member(&["--peer-transport=quic"]).check_same_data();
}

#[test]
fn peer_tls_is_enabled_member_by_member() {
    let mut cluster = Cluster::start(3);
    let certificates = Certificates::new();
    for position in 0..3 {
        let url = cluster.members[position].peer_url.replace("http:", "https:");
        update_peer_url(&mut cluster, position, &url);
        let member = &mut cluster.members[position];
        member.terminate();
        member.peer_url = url;
        let flags = certificates.member_flags(&member.name).into_iter();
        flags.filter(|flag| flag.starts_with("--peer-")).for_each(|flag| member.add_flag(flag));
        member.start();
        check_all_serve(&cluster, &format!("step {position}"));
    }
}

#[test]
fn a_one_way_link_between_etcd_members_is_reported_and_works_with_etcdd() {
    let mut cluster = Cluster::start_genuine("3.7", 3, &[]);
    make_first_member_undialable(&mut cluster);
    // Restart a peer, because etcd's metrics reveal only peers that it has never reached since it
    // started.
    cluster.members[1].restart();
    eventually(WAIT_MAX, "failed probes", || {
        cluster.own_etcdctl().try_run(&["migrate", "check"]).map_or(Ok(()), Err)
    });
    check_problem(&cluster.own_etcdctl(), "cannot dial");
    cluster.members[1].restart_as(Server::under_test());
    cluster.terminate(2);
    put(&cluster.members[1], "with etcd");
    check_has_key(&cluster.members[0], "with etcd");
    cluster.members[2].start();
    cluster.members[0].restart_as(Server::under_test());
    cluster.terminate(2);
    put(&cluster.members[1], "in an open cluster");
    check_has_key(&cluster.members[0], "in an open cluster");
}
