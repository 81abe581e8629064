//! Tests backups from sources that are not one healthy member: proxies, members that lag or are
//! partitioned, and etcd while it is busy.

use std::collections::BTreeSet;
use std::fs;
use std::sync::Arc;
use std::task::{Context, Poll};

use integration::{Cluster, Load, Server, Tools, WAIT_MAX, eventually, free_address};
use parking_lot::Mutex;
use tokio::runtime::Runtime;
use tonic::body::Body;
use tonic::codegen::{BoxFuture, Service, http};
use tonic::transport::server::TcpIncoming;
use tonic::transport::{Channel, Endpoint};

use super::BackupFixture;
use crate::diversion::cluster_with_fault;
use crate::doctor::members::set_faults;
use crate::timelines::wait_for_timeline;

/// A gRPC proxy that sends the next call of each method in `misrouted` to a stale member, and all
/// other calls to a healthy one.
#[derive(Clone)]
struct MisroutingProxy {
    stale: Channel,
    healthy: Channel,
    misrouted: Arc<Mutex<BTreeSet<&'static str>>>,
}

impl Service<http::Request<Body>> for MisroutingProxy {
    type Response = http::Response<Body>;
    type Error = tonic::transport::Error;
    type Future = BoxFuture<Self::Response, Self::Error>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Self::Error>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, mut request: http::Request<Body>) -> Self::Future {
        // Otherwise the stale member would ask the client to retry elsewhere.
        request.headers_mut().remove("etcdd-failover");
        let method = request.uri().path().rsplit('/').next().unwrap_or_default();
        let is_misrouted = self.misrouted.lock().remove(method);
        let mut member = if is_misrouted { self.stale.clone() } else { self.healthy.clone() };
        Box::pin(async move {
            std::future::poll_fn(|context| member.poll_ready(context)).await?;
            member.call(request).await
        })
    }
}

#[test]
fn a_backup_has_the_users_and_leases_that_a_partitioned_member_lacks() {
    let (cluster, cut) = cluster_with_fault("FAULT_CUT_BY", &["--bcrypt-cost=4"]);
    let mut fixture = BackupFixture::with_cluster(cluster);
    let runtime = Runtime::new().unwrap();
    let address = free_address();
    let _context = runtime.enter();
    let [stale, healthy] = [0, 1].map(|at| fixture.ctl.endpoints[at].clone());
    let [stale, healthy] = [stale, healthy].map(|it| Endpoint::new(it).unwrap().connect_lazy());
    let proxy = MisroutingProxy { stale, healthy, misrouted: Arc::default() };
    let incoming = TcpIncoming::bind(address.parse().unwrap()).unwrap();
    runtime.spawn(tonic::transport::Server::builder().serve_with_incoming(proxy.clone(), incoming));
    fixture.ctl.endpoints = vec![format!("http://{address}")];
    let save = |kind, methods: [&'static str; 2]| {
        proxy.misrouted.lock().extend(methods);
        fixture.save(kind);
        assert_eq!(*proxy.misrouted.lock(), BTreeSet::new());
    };

    // Neither users nor leases raise the revision.
    fs::write(&cut, "").unwrap();
    fixture.run("user add added-later:p");
    save("first", ["Status", "Snapshot"]);
    let granted = fixture.run("lease grant 600");
    save("changes", ["Status", "LeaseLeases"]);

    fs::remove_file(&cut).unwrap();
    let mut restored = BackupFixture::start();
    restored.target = fixture.path("backups");
    restored.roll_back("");
    assert_eq!(restored.run("user list"), "added-later\n");
    assert!(restored.run("lease list").contains(granted.split(' ').nth(1).unwrap()));
}

#[test]
fn a_member_that_lags_by_more_than_the_election_timeout_is_backed_up() {
    let mut fixture = BackupFixture::with_server(Server::under_test(), 3);
    wait_for_timeline(&mut fixture.cluster);
    fixture.cluster.make_leader(1);
    fixture.cluster.terminate(0);
    set_faults(&mut fixture.cluster, 0, &["FAULT_SYNC_MS=1500"]);
    fixture.cluster.members[0].start();
    let load = Load::start("load", fixture.ctl.endpoints.split_off(1), 1);
    eventually(WAIT_MAX, "a save", || fixture.try_backup("save"));
    load.finish();
}

/// Starts etcd with these flags, and writes this many keys.
fn etcd_with_keys(keys: usize, flags: &[&str]) -> BackupFixture {
    let cluster = Cluster::start_server(&Server::at(Tools::installed().etcd_3_7()), 1, flags);
    let lines = (0..keys).map(|number| format!("{{\"key\":\"k/{number}\",\"value\":\"\"}}\n"));
    let etcdctl = cluster.own_etcdctl().with_long_timeout();
    etcdctl.run_with_input(&["import", "-"], &String::from_iter(lines));
    BackupFixture::with_cluster(cluster)
}

#[test]
fn a_deletion_that_stalls_etcds_watch_leads_to_a_full_backup() {
    // etcd derives its request timeout from this flag, and the deletion takes seconds.
    let fixture = etcd_with_keys(300_000, &["--election-timeout=15000"]);
    fixture.save("first");
    fixture.run("del --prefix k/ --command-timeout=60s");
    assert_eq!(fixture.save("compacted")["revision"], fixture.state()[0]);
    let listed = fixture.run(&format!("backup list {}", fixture.path("backups")));
    assert!(listed.contains("full (the member stopped sending changes)"), "{listed}");
}

#[test]
fn a_backup_while_etcd_compacts_its_last_keys_does_not_block_later_ones() {
    let slow_compaction = ["--compaction-batch-limit=100", "--compaction-sleep-interval=1s"];
    let mut fixture = etcd_with_keys(250, &slow_compaction);
    fixture.run("del --prefix k/");
    fixture.run(&format!("compaction {}", fixture.state()[0]));
    fixture.save("first");
    fixture.cluster.members[0].wait_for_log(&["finished scheduled compaction"]);
    fixture.backup("save");
    fixture.backup("verify");
}
