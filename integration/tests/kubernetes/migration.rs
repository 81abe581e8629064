//! The image of a running control plane changes node by node, from etcd to etcdd and back.

use integration::{Process, eventually};
use rustix::process::Signal;
use serde_json::Value;

use crate::kubelet::{API_SERVER, ETCD, REPOSITORY};
use crate::node::{Node, STEP_TIMEOUT};
use crate::steps::{ControlPlane, ETCD_IMAGE, NODES, TAG, etcdctl, etcdutl};

const MANAGER: &str = "kube-controller-manager";

/// The config map that the clients change.
const PROBED: &str = "probed";

/// A client that writes and reads through one API server. It ends at its first failure.
struct Prober(Process);

#[test]
fn the_image_changes_node_by_node_without_a_failed_request() {
    let mut plane = ControlPlane::init(Some(ETCD_IMAGE));
    (1..NODES).for_each(|position| plane.join(position));
    start_manager(&mut plane);
    plane.write(0, PROBED);
    let elected = eventually(STEP_TIMEOUT, "the manager's election", || lease(plane.node(0)));
    let report = plane.node(0).run(&etcdctl("migrate check"));
    assert!(report.contains("ready to migrate"), "{report}");

    let ours = format!("{REPOSITORY}/etcd:{TAG}");
    for position in (0..NODES).rev() {
        change_image(&mut plane, position, ETCD_IMAGE, &ours);
        check_leadership(&mut plane, &elected);
    }
    for (command, expected) in [
        ("migrate finish", "the cluster is closed"),
        ("migrate reopen --etcd-version=3.6", "the cluster is open for etcd 3.6"),
    ] {
        let attempt = || plane.node(0).attempt(&etcdctl(command));
        let answer = eventually(STEP_TIMEOUT, command, attempt);
        assert!(answer.contains(expected), "{answer}");
    }
    for position in 0..NODES {
        change_image(&mut plane, position, &ours, ETCD_IMAGE);
        check_leadership(&mut plane, &elected);
    }
    plane.write(2, "in-etcd");
    plane.check();
}

/// Starts a controller manager on the first node, with the default periods of its election.
///
/// kubeadm connects each API server to the member of its node only. The first one gets all members
/// here. Otherwise the manager's leadership would depend on how fast this machine restarts one.
fn start_manager(plane: &mut ControlPlane) {
    let urls = (0..NODES).map(|position| format!("https://{}:2379", plane.node(position).address));
    let servers = format!("--etcd-servers={}", urls.collect::<Vec<_>>().join(","));
    let first = plane.first();
    first.stop(API_SERVER, Signal::KILL);
    first.edit_manifest(API_SERVER, "--etcd-servers=https://127.0.0.1:2379", &servers);
    first.start(API_SERVER);
    first.wait_until_ready(API_SERVER);
    let kubeconfig = "--kubeconfig=/etc/kubernetes/super-admin.conf";
    // Other controllers would evict the pods of nodes without a kubelet, or create config maps.
    first.spawn(MANAGER, [MANAGER, kubeconfig, "--secure-port=0", "--controllers=serviceaccount"]);
}

/// Replaces the image of one member, while clients use the API servers that do not depend on it.
fn change_image(plane: &mut ControlPlane, position: usize, former: &str, new: &str) {
    println!("step: {} changes to {new}", plane.node(position).name);
    hand_over(plane, position);
    let others = (1..NODES).filter(|other| *other != position);
    let probers: Vec<Prober> = others.map(|other| Prober::start(plane.node(other))).collect();
    probers.iter().for_each(Prober::wait_for_round);
    let kubelet = &mut plane.kubelets[position];
    kubelet.stop(ETCD, Signal::TERM);
    probers.iter().for_each(Prober::wait_for_round);
    if new == ETCD_IMAGE {
        kubelet.node.run(&etcdutl("convert --to=etcd --data-dir=/var/lib/etcd"));
    }
    kubelet.edit_manifest(ETCD, former, new);
    kubelet.start(ETCD);
    kubelet.wait_until_ready(ETCD);
    kubelet.wait_until_ready(API_SERVER);
    let node = &kubelet.node;
    let status =
        eventually(STEP_TIMEOUT, "the status", || node.attempt(&etcdctl("migrate status")));
    assert!(status.contains("hashes: equal at revision"), "{status}");
    probers.iter().for_each(Prober::wait_for_round);
}

/// Makes the next member the leader if this one leads. Raft can drop a write during a change of
/// leaders, also in a cluster of etcd alone, so no client runs meanwhile.
fn hand_over(plane: &ControlPlane, position: usize) {
    let status = |position: usize| {
        let text = plane.node(position).attempt(&etcdctl("--write-out=json endpoint status"))?;
        let list: Value = serde_json::from_str(&text).map_err(|_| text.clone())?;
        let status = &list[0]["Status"];
        status["header"]["member_id"].as_u64().zip(status["leader"].as_u64()).ok_or(text)
    };
    eventually(STEP_TIMEOUT, "another leader", || -> Result<(), String> {
        let (id, leader) = status(position)?;
        if leader != id {
            return Ok(());
        }
        let (next, _) = status((position + 1) % NODES)?;
        plane.node(position).attempt(&etcdctl(&format!("move-leader {next:x}"))).map(drop)
    });
}

/// The lease by which the controller manager leads.
fn lease(node: &Node) -> Result<Value, String> {
    let get = format!("--namespace=kube-system get lease {MANAGER} --output=json");
    let text = node.attempt(&node.kubectl(&get))?;
    let mut lease: Value = serde_json::from_str(&text).map_err(|_| text.clone())?;
    Ok(lease["spec"].take())
}

/// Waits until the manager has renewed the lease that it got at its election.
fn check_leadership(plane: &mut ControlPlane, elected: &Value) {
    let before = eventually(STEP_TIMEOUT, "the manager's lease", || lease(plane.node(0)));
    let renewed = eventually(STEP_TIMEOUT, "a renewal of the manager's lease", || {
        assert!(!plane.first().pod(MANAGER).has_ended(), "the manager has lost its leadership");
        let lease = lease(plane.node(0))?;
        if lease["renewTime"] == before["renewTime"] { Err(lease.to_string()) } else { Ok(lease) }
    });
    for field in ["holderIdentity", "acquireTime", "leaseTransitions"] {
        assert_eq!(renewed[field], elected[field], "{field}");
    }
}

impl Prober {
    fn start(node: &Node) -> Self {
        let annotation = format!("{}=$$-$round", node.name);
        let write = node.kubectl(&format!("annotate --overwrite configmap {PROBED} {annotation}"));
        let read = node.kubectl(&format!("get configmap {PROBED}"));
        let script = format!(
            "round=0; while true; do round=$((round + 1)); \
             {write} > /dev/null; {read} > /dev/null; echo \"round $round.\"; done"
        );
        Self(node.spawn(["sh", "-ec", &script]))
    }

    /// Waits for a round of requests that begins after this call.
    fn wait_for_round(&self) {
        let done = self.0.lines().iter().filter(|line| line.starts_with("round ")).count();
        if let Err(why) = self.0.wait_for_line(&format!("round {}.", done + 2), STEP_TIMEOUT) {
            panic!("a request to Kubernetes has failed: {why}");
        }
    }
}
