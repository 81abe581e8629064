//! Smoke tests of the real binaries. They need no root privileges, network access or external
//! tools.
//!
//! Run them with plain `cargo test`, which also builds `etcdctl` and `etcdutl`. The suites in
//! `integration/tests` cover each topic in depth.

mod api;
mod recovery;
mod replication;
mod security;

use integration::{Cluster, Etcdctl, WAIT_MAX, eventually};

fn single_member() -> (Cluster, Etcdctl) {
    let cluster = Cluster::start_with(1, &["--bcrypt-cost=4"]);
    let etcdctl = cluster.own_etcdctl().with_long_timeout();
    (cluster, etcdctl)
}

/// Retries a command that an election can interrupt. Returns its output.
#[track_caller]
fn retry(etcdctl: &Etcdctl, arguments: &[&str]) -> String {
    eventually(WAIT_MAX, arguments[0], || etcdctl.try_run(arguments))
}
