//! Tests client diversion: a member that cannot serve, for example because it is partitioned, sends
//! its clients to other members. Clients that have no other endpoint stay connected.

use std::fs;
use std::path::PathBuf;

use futures_util::stream;
use integration::{
    Cluster, Consistency, Etcdctl, JoinMode, Member, Process, Relay, Server, WAIT_MAX, eventually,
};
use proto::etcdserverpb::watch_client::WatchClient;
use proto::etcdserverpb::watch_request::RequestUnion;
use proto::etcdserverpb::{WatchCreateRequest, WatchRequest};
use tokio::runtime::Runtime;
use tonic::transport::Endpoint;
use tonic::{Code, Request};

use crate::disk_full::Disk;
use crate::doctor::members::set_faults;
use crate::gateway;
use crate::migration::put;

const DIVERTING: &str = "sending clients to other members";

/// The encoded responses of the gRPC health check.
const SERVING: [u8; 2] = [8, 1];
const NOT_SERVING: [u8; 2] = [8, 2];

/// Starts three members. The first is a follower, and suffers `fault` while the returned file
/// exists.
pub(crate) fn cluster_with_fault(fault: &str, flags: &[&str]) -> (Cluster, PathBuf) {
    let mut cluster = Cluster::prepare(Server::under_test(), 3, flags);
    let switch = cluster.path().join("fault");
    set_faults(&mut cluster, 0, &[&format!("{fault}={}", switch.display())]);
    cluster.start_all();
    cluster.make_leader(1);
    put(&cluster.members[0], "before");
    (cluster, switch)
}

fn wait_for_health(member: &Member, expected: [u8; 2]) {
    eventually(WAIT_MAX, "the member's health", || {
        match member.client().send("/grpc.health.v1.Health/Check", &[]) {
            Ok(response) if response == expected => Ok(()),
            other => Err(format!("{other:?}")),
        }
    });
}

/// Writes and reads keys with clients that may start at any of their endpoints, and checks that no
/// write is applied twice.
fn check_calls(etcdctl: &Etcdctl, prefix: &str) {
    let etcdctl = etcdctl.clone().with_long_timeout();
    for key in (0..6).map(|number| format!("{prefix}/{number}")) {
        etcdctl.run(&["put", &key, "value"]);
        assert_eq!(etcdctl.json(&["get", &key])["kvs"][0]["version"], 1);
    }
}

/// Watches the key `before`, and compacts the history after its only event through `writer`.
fn watch_quiet_key(writer: &Etcdctl, clients: &[Etcdctl]) -> Vec<Process> {
    let watchers =
        Vec::from_iter(clients.iter().map(|it| it.spawn(&["watch", "before", "--rev=1"])));
    for watcher in &watchers {
        watcher.wait_for_line("before", WAIT_MAX).expect("the watcher runs");
    }
    compact_other_keys(writer);
    watchers
}

fn first_member_client(cluster: &Cluster) -> Etcdctl {
    cluster.own_etcdctl().to(&cluster.endpoints()[..1])
}

fn compact_other_keys(etcdctl: &Etcdctl) {
    for _ in 0..3 {
        eventually(WAIT_MAX, "a put", || etcdctl.try_run(&["put", "other", "1"]));
    }
    let revision = etcdctl.json(&["get", "other"])["header"]["revision"].to_string();
    etcdctl.run(&["compact", "--physical", &revision]);
}

/// Checks that the watchers receive a new value, and have seen no progress notification.
fn check_watchers(writer: &Member, watchers: &[Process], value: &str) {
    eventually(WAIT_MAX, "a put", || writer.client().put("before", value));
    for watcher in watchers {
        watcher.wait_for_line(value, WAIT_MAX).expect("the watcher continues");
        assert!(!watcher.tail(usize::MAX).contains("progress"), "{}", watcher.tail(9));
    }
}

#[test]
fn a_stalled_member_keeps_the_streams_of_a_go_client() {
    let (cluster, stall) = cluster_with_fault("FAULT_STALL_BY", &["--bcrypt-cost=4"]);
    let mut etcdctl = cluster.etcdctl("3.7").to(&cluster.endpoints()[..1]).with_long_timeout();
    gateway::log_in(&cluster.endpoints()[0]);
    etcdctl.flags.push("--user=root:r".to_owned());
    let watchers = watch_quiet_key(&etcdctl, std::slice::from_ref(&etcdctl));
    let granted = etcdctl.run(&["lease", "grant", "9"]);
    let holder = etcdctl.spawn(&["lease", "keep-alive", granted.split(' ').nth(1).expect("an ID")]);
    holder.wait_for_line("keepalived", WAIT_MAX).expect("the lease is renewed");
    fs::write(&stall, "").expect("the folder is writable");
    let at_leader = etcdctl.to(&cluster.endpoints()[1..2]);
    at_leader.run(&["put", "during", "1"]);
    wait_for_health(&cluster.members[0], NOT_SERVING);
    for _ in 0..2 {
        let lines = holder.lines_from(holder.lines().len(), WAIT_MAX);
        assert!(lines[0].contains("keepalived"), "{lines:?}");
    }
    fs::remove_file(&stall).expect("the file exists");
    at_leader.run(&["auth", "disable"]);
    check_watchers(&cluster.members[1], &watchers, "afterwards");
}

#[test]
fn a_streamed_range_waits_for_a_partition_to_end() {
    let (cluster, cut) = cluster_with_fault("FAULT_CUT_BY", &[]);
    fs::write(&cut, "").expect("the folder is writable");
    wait_for_health(&cluster.members[0], NOT_SERVING);
    let etcdctl = cluster.etcdctl("3.7").to(&cluster.endpoints()[..1]).with_long_timeout();
    let error = etcdctl.try_run(&["get", "--stream", "before"]).expect_err("there is no quorum");
    assert!(error.contains("etcdserver: request timed out"), "{error}");
}

#[test]
fn a_backup_through_a_proxy_never_has_the_state_of_a_partitioned_member() {
    let (cluster, cut) = cluster_with_fault("FAULT_CUT_BY", &[]);
    let direct = cluster.own_etcdctl().to(&cluster.endpoints()[1..2]).with_long_timeout();
    let targets = ["a", "b", "c"].map(|name| cluster.path().join(name).display().to_string());
    targets.iter().for_each(|target| drop(direct.run(&["backup", "save", target])));
    fs::write(&cut, "").expect("the folder is writable");
    wait_for_health(&cluster.members[0], NOT_SERVING);
    let revision = direct.json(&["put", "later", ""])["header"]["revision"].clone();
    // A proxy uses the members in turn, so their order decides which requests that member gets.
    let mut endpoints = cluster.endpoints();
    for target in &targets {
        endpoints.rotate_left(1);
        let proxy = Relay::proxy(Server::under_test(), &endpoints, &[]);
        let proxied = cluster.own_etcdctl().to(std::slice::from_ref(&proxy.url));
        let saved = eventually(WAIT_MAX, "a save", || proxied.try_run(&["backup", "save", target]));
        assert!(saved.contains(&format!(" to {revision},")), "{saved}");
        assert!(!direct.run(&["backup", "list", target]).contains("held"));
    }
}

#[test]
fn a_drained_member_rejects_no_request() {
    let mut cluster = Cluster::start(3);
    put(&cluster.members[0], "before");
    let clients = [cluster.etcdctl("3.7").to(&cluster.endpoints()[..1]), cluster.own_etcdctl()];
    let watchers = watch_quiet_key(&first_member_client(&cluster), &clients);
    let drain = ["member", "drain", &cluster.members[0].name];
    eventually(WAIT_MAX, "the drain", || clients[1].try_run(&drain));
    wait_for_health(&cluster.members[0], NOT_SERVING);
    assert_ne!(cluster.leader(), 0);
    for (client, prefix) in clients.iter().zip(["go", "own"]) {
        check_calls(client, prefix);
        assert!(client.run(&["get", "--stream", "before"]).contains("before"));
    }
    check_watchers(&cluster.members[0], &watchers, "afterwards");
    let page = |path| cluster.members[0].client().http_get(path).expect("it answers");
    assert_eq!(page("readyz").0, 503);
    assert!(page("metrics").1.contains("\netcdd_diverted_total 0\n"));
}

#[test]
fn our_client_and_proxy_resume_quiet_watchers_after_a_compaction() {
    let (mut cluster, cut) = cluster_with_fault("FAULT_CUT_BY", &[]);
    let proxy = Relay::proxy(Server::under_test(), &cluster.endpoints(), &[]);
    let behind_proxy = cluster.etcdctl("3.7").to(std::slice::from_ref(&proxy.url));
    let watchers =
        watch_quiet_key(&first_member_client(&cluster), &[cluster.own_etcdctl(), behind_proxy]);
    fs::write(&cut, "").expect("the folder is writable");
    check_watchers(&cluster.members[1], &watchers, "after the partition");
    fs::remove_file(&cut).expect("the file exists");
    for position in [1, 2] {
        compact_other_keys(&first_member_client(&cluster));
        cluster.make_leader(0);
        cluster.check_same_data();
        cluster.members[position].restart();
        check_watchers(&cluster.members[0], &watchers, &format!("after kill {position}"));
    }
}

#[test]
fn our_client_resumes_through_the_proxy_after_its_token_is_lost() {
    let mut cluster = Cluster::start_with(1, &["--bcrypt-cost=4"]);
    gateway::log_in(&cluster.endpoints()[0]);
    let proxy = Relay::proxy(Server::under_test(), &cluster.endpoints(), &[]);
    let mut etcdctl = cluster.own_etcdctl();
    etcdctl.flags.push("--user=root:r".to_owned());
    etcdctl.run(&["put", "quiet", "before"]);
    let watcher =
        etcdctl.to(std::slice::from_ref(&proxy.url)).spawn(&["watch", "quiet", "--rev=1"]);
    watcher.wait_for_line("before", WAIT_MAX).expect("the watcher runs");
    (0..3).for_each(|_| _ = etcdctl.run(&["put", "other", "1"]));
    etcdctl.run(&["compact", "5"]);
    cluster.terminate(0);
    cluster.members[0].start();
    etcdctl.run(&["put", "quiet", "after the restart"]);
    watcher.wait_for_line("after the restart", WAIT_MAX).expect("the watcher has resumed");
}

#[test]
fn clients_leave_a_partitioned_member() {
    let (mut cluster, cut) = cluster_with_fault("FAULT_CUT_BY", &[]);
    let proxy = Relay::proxy(Server::under_test(), &cluster.endpoints(), &[]);
    fs::write(&cut, "").expect("the folder is writable");
    wait_for_health(&cluster.members[0], NOT_SERVING);
    cluster.members[0].wait_for_log(&[DIVERTING, "reaches no quorum"]);
    let (code, page) = cluster.members[0].client().http_get("readyz").expect("it answers");
    assert!(code == 503 && page.contains("reaches no quorum"), "{page}");
    for version in ["3.4.23", "3.5.1", "3.7"] {
        check_calls(&cluster.etcdctl(version), version);
    }
    check_calls(&cluster.own_etcdctl(), "own");
    check_calls(&cluster.own_etcdctl().to(std::slice::from_ref(&proxy.url)), "proxy");
    fs::remove_file(&cut).expect("the file exists");
    wait_for_health(&cluster.members[0], SERVING);
    // If a rejected write had been proposed after all, it would be applied now.
    put(&cluster.members[0], "after");
    let stored = cluster.own_etcdctl().json(&["get", "--prefix", "own/"]);
    assert!((0..6).all(|position| stored["kvs"][position]["version"] == 1), "{stored}");
}

#[test]
fn watchers_that_have_opted_in_leave_a_member_whose_disk_stalls() {
    let (cluster, stall) = cluster_with_fault("FAULT_STALL_BY", &[]);
    let server = Server::under_test();
    let endpoints = cluster.endpoints();
    // Both the proxy and our `etcdctl` start at their first endpoint, the member that will stall.
    let proxy = Relay::proxy(server, &endpoints, &[]);
    let clients =
        [cluster.own_etcdctl(), cluster.etcdctl("3.7").to(std::slice::from_ref(&proxy.url))];
    let watchers = clients.map(|one| one.spawn(&["watch", "--prefix", "", "--rev=1"]));
    for watcher in &watchers {
        watcher.wait_for_line("before", WAIT_MAX).expect("the watcher runs");
    }
    fs::write(&stall, "").expect("the folder is writable");
    put(&cluster.members[1], "during");
    for watcher in &watchers {
        watcher.wait_for_line("during", WAIT_MAX).expect("the watcher moves");
    }
    check_calls(&cluster.own_etcdctl(), "own");
}

#[test]
fn clients_leave_a_member_whose_disk_is_full() {
    harness::require_root();
    let disk = Disk::new();
    let mut cluster = Cluster::prepare(Server::under_test(), 3, &[]);
    cluster.members[0].data_dir = disk.path().join("data");
    cluster.start_all();
    cluster.make_leader(1);
    put(&cluster.members[0], "before");
    let watcher = cluster.own_etcdctl().spawn(&["watch", "--prefix", "", "--rev=1"]);
    watcher.wait_for_line("before", WAIT_MAX).expect("the watcher runs");
    disk.fill();
    cluster.members[0].wait_for_log(&[DIVERTING, "low on disk space"]);
    wait_for_health(&cluster.members[0], NOT_SERVING);
    check_calls(&cluster.own_etcdctl(), "low");
    let alone = cluster.etcdctl("3.7").to(&cluster.endpoints()[..1]);
    alone.wait_for_rejection(&["put", "a", "1"], "database space exceeded");
    // Fill the disk again, to also take the space that the reserve file held.
    disk.fill();
    cluster.members[0].wait_for_log(&["disk is full"]);
    put(&cluster.members[1], "during");
    watcher.wait_for_line("during", WAIT_MAX).expect("the watcher moves");
    check_calls(&cluster.etcdctl("3.7"), "full");
}

#[test]
fn a_client_with_one_endpoint_waits_as_with_etcd() {
    let (cluster, cut) = cluster_with_fault("FAULT_CUT_BY", &[]);
    let etcdctl = cluster.etcdctl("3.7").to(&cluster.endpoints()[..1]).with_long_timeout();
    let watcher = etcdctl.spawn(&["watch", "before", "--rev=1"]);
    watcher.wait_for_line("before", WAIT_MAX).expect("the watcher runs");
    fs::write(&cut, "").expect("the folder is writable");
    wait_for_health(&cluster.members[0], NOT_SERVING);
    let [read, write] =
        [&["get", "before"][..], &["put", "during", "1"]].map(|one| etcdctl.spawn(one));
    etcdctl.run(&["endpoint", "status"]);
    assert!(etcdctl.run(&["get", "--consistency=s", "before"]).contains("before"));
    etcdctl.run(&["snapshot", "save", &cluster.path().join("saved").to_string_lossy()]);
    watcher.wait_for_line("no leader", WAIT_MAX).expect("the watcher requires a leader");
    // etcd returns this error after 7 s, which is longer than 100 rejected attempts would take.
    read.wait_for_line("etcdserver: request timed out", WAIT_MAX).expect("the read is admitted");
    write.wait_for_line("DeadlineExceeded", WAIT_MAX).expect("the write is retried");
    fs::remove_file(&cut).expect("the file exists");
    read.wait_for_line("before", WAIT_MAX).expect("the read succeeds");
    write.wait_for_line("OK", WAIT_MAX).expect("the write succeeds");
}

#[test]
fn a_reader_behind_the_gateway_leaves_a_stalled_member() {
    let (cluster, stall) = cluster_with_fault("FAULT_STALL_BY", &[]);
    let gateway = Relay::gateway(Server::under_test(), &cluster.endpoints(), &[]);
    let behind = cluster.etcdctl("3.7").to(std::slice::from_ref(&gateway.url)).with_long_timeout();
    fs::write(&stall, "").expect("the folder is writable");
    put(&cluster.members[1], "during");
    wait_for_health(&cluster.members[0], NOT_SERVING);
    // The gateway chooses members round-robin.
    (0..3).for_each(|_| assert!(behind.run(&["get", "during"]).contains("during")));
}

#[test]
fn a_client_behind_a_load_balancer_keeps_its_connection_to_a_member_without_a_quorum() {
    let (cluster, cut) = cluster_with_fault("FAULT_CUT_BY", &[]);
    fs::write(&cut, "").expect("the folder is writable");
    wait_for_health(&cluster.members[0], NOT_SERVING);
    // A second connection would reach another member, which would serve the read.
    let gateway = Relay::gateway(Server::under_test(), &cluster.endpoints(), &[]);
    let behind = cluster.etcdctl("3.7").to(std::slice::from_ref(&gateway.url)).with_long_timeout();
    let read = behind.spawn(&["get", "before"]);
    read.wait_for_line("etcdserver: request timed out", WAIT_MAX).expect("the read waits");
}

#[test]
fn a_watcher_whose_login_the_member_missed_is_diverted_instead_of_denied() {
    let (cluster, cut) = cluster_with_fault("FAULT_CUT_BY", &["--bcrypt-cost=4"]);
    let urls = cluster.endpoints();
    gateway::log_in(&urls[0]);
    fs::write(&cut, "").expect("the folder is writable");
    wait_for_health(&cluster.members[0], NOT_SERVING);
    let login = gateway::call(&urls[1], "auth/authenticate", r#"{"name":"root","password":"r"}"#);
    let token = login["token"].as_str().expect("it is text");
    let request_union = Some(RequestUnion::CreateRequest(WatchCreateRequest::default()));
    let endpoint = Endpoint::from_shared(urls[0].clone()).expect("it is a URL");
    Runtime::new().expect("threads start").block_on(async {
        let mut client = WatchClient::new(endpoint.connect().await.expect("the member listens"));
        // Try several times, because a stream may close before the member has read its request.
        for _ in 0..5 {
            let create = WatchRequest { request_union: request_union.clone() };
            let mut request = Request::new(stream::iter([create]));
            for (name, value) in [("token", token), (proto::FAILOVER_HEADER, "1")] {
                request.metadata_mut().insert(name, value.parse().expect("it is ASCII"));
            }
            let mut responses = client.watch(request).await.expect("it begins").into_inner();
            let end = responses.message().await.expect_err("the watcher gets no answer");
            assert_eq!(end.code(), Code::Unavailable, "{end}");
        }
    });
}

#[test]
fn clients_get_etcd_errors_if_diversion_is_disabled() {
    let (cluster, cut) = cluster_with_fault("FAULT_CUT_BY", &["--divert-clients=false"]);
    fs::write(&cut, "").expect("the folder is writable");
    let etcdctl = cluster.etcdctl("3.7").to(&cluster.endpoints()[..1]).with_long_timeout();
    let read = etcdctl.spawn(&["get", "before"]);
    read.wait_for_line("etcdserver: request timed out", WAIT_MAX).expect("the read waits");
    assert!(!read.tail(usize::MAX).contains(proto::DIVERTED), "{}", read.tail(9));
    wait_for_health(&cluster.members[0], SERVING);
}

#[test]
fn a_partitioned_read_replica_reports_no_leader() {
    let mut cluster = Cluster::start_with(1, &["--strict-reconfig-check=false"]);
    let replica = cluster.add(JoinMode::AsLearner);
    let cut = cluster.path().join("cut");
    set_faults(&mut cluster, replica, &[&format!("FAULT_CUT_BY={}", cut.display())]);
    cluster.members[replica].add_flag("--learner-serves".to_owned());
    cluster.members[replica].start();
    put(&cluster.members[replica], "before");
    let etcdctl = cluster.etcdctl("3.7").to(&cluster.endpoints()[replica..]);
    let watcher = etcdctl.spawn(&["watch", "before", "--rev=1"]);
    watcher.wait_for_line("before", WAIT_MAX).expect("the watcher runs");
    fs::write(&cut, "").expect("the folder is writable");
    watcher.wait_for_line("no leader", WAIT_MAX).expect("the watcher requires a leader");
    let read = cluster.members[replica].client().get("before", Consistency::Serializable);
    assert!(matches!(read, Ok(Some(_))), "{read:?}");
}
