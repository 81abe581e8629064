//! Tests a Kubernetes API server whose etcdd member keeps its log in PostgreSQL (a journal), and so
//! can lose its local disk.

use integration::postgres::Postgres;
use rustix::process::Signal;

use crate::kubelet::{API_SERVER, ETCD};
use crate::steps::ControlPlane;

/// The line in kubeadm's etcd manifest after which the journal flags are inserted.
const FLAG: &str = "    - --client-cert-auth=true\n";

#[test]
fn an_api_server_on_a_journal_survives_the_loss_of_its_members_disk() {
    let mut plane = ControlPlane::prepare(1);
    let mut database = Postgres::start().with_standby();
    database.move_to_network_of(plane.node(0).pid());
    let journal = format!("journal={}", database.url());
    // The objects that an API server writes at startup exceed this size, so a checkpoint is taken.
    let checkpoints = "journal-checkpoint-bytes=16384";
    let flags = ["consensus=journal", &journal, "journal-cluster=kubernetes", checkpoints];
    let lines = flags.map(|flag| format!("    - --{flag}\n")).concat();
    plane.edit_manifests(ETCD, FLAG, &format!("{FLAG}{lines}"));
    start(&mut plane, ETCD);
    start(&mut plane, API_SERVER);
    plane.write_and_watch(0, 0);

    database.restart();
    plane.write(0, "after-a-restart-of-the-database");

    database.wait_for("select trimmed_index > 0 from etcdd_heads", "t");
    plane.first().stop(ETCD, Signal::KILL);
    plane.node(0).run("rm -r /var/lib/etcd");
    start(&mut plane, ETCD);
    plane.write(0, "on-an-empty-disk");
    plane.check();

    // A new API server has no cache, so it reads all objects from the member.
    plane.first().stop(API_SERVER, Signal::KILL);
    start(&mut plane, API_SERVER);
    plane.check();
}

fn start(plane: &mut ControlPlane, component: &'static str) {
    plane.first().start(component);
    plane.first().wait_until_ready(component);
}
