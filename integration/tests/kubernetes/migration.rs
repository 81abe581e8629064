//! Migrates a running control plane from etcd to etcdd and back, by changing the image node by
//! node.
//!
//! kubeadm connects each API server to the member on its node, and the controller manager to the
//! API server on its node. The controller manager exits if it cannot renew its lease for 10 s. etcd
//! itself takes 7 s to stop while watches are open, so no replacement can guarantee that a
//! controller manager on the same node stays the leader. One test uses kubeadm's manifests, and
//! allows only that loss. The other lists all members for that API server, as
//! `docs/guide/migration.md` advises, and allows no loss.

use integration::{Process, eventually};
use rustix::process::Signal;
use serde_json::Value;

use crate::kubelet::{API_SERVER, ETCD, REPOSITORY};
use crate::node::{Node, STEP_TIMEOUT};
use crate::steps::{ControlPlane, ETCD_IMAGE, NODES, TAG, etcdctl, etcdutl};

const CONTROLLER_MANAGER: &str = "kube-controller-manager";

/// The ConfigMap that the probers modify.
const PROBED: &str = "probed";

/// What a [`Prober`] prints after a request has failed.
const FAILED: &str = "a request has failed";

/// The `--etcd-servers` of the API server on the first node, where the controller manager runs.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
enum EtcdServers {
    OwnMember,
    AllMembers,
}

/// A client that continuously writes and reads through one API server.
struct Prober {
    process: Process,
    /// The number of initial output lines in which failures are ignored.
    ignored_lines: usize,
}

#[test]
fn with_plain_manifests_only_the_node_that_changes_is_affected() {
    migrate(EtcdServers::OwnMember);
}

#[test]
fn with_all_members_listed_the_manager_keeps_its_leadership() {
    migrate(EtcdServers::AllMembers);
}

fn migrate(etcd_servers: EtcdServers) {
    let mut plane = ControlPlane::init(Some(ETCD_IMAGE));
    (1..NODES).for_each(|position| plane.join(position));
    if etcd_servers == EtcdServers::AllMembers {
        list_all_members(&mut plane);
    }
    plane.write(0, PROBED);
    let mut elected = elect_manager(&mut plane, &Value::Null);
    let check = || plane.node(0).attempt(&etcdctl("migrate check"));
    let report = eventually(STEP_TIMEOUT, "the check", check);
    assert!(report.contains("ready to migrate"), "{report}");

    let mut change = |plane: &mut ControlPlane, position: usize, old: &str, new: &str| {
        change_image(plane, etcd_servers, position, old, new);
        if !is_manager_still_leader(plane, &elected) {
            let is_allowed = etcd_servers == EtcdServers::OwnMember && position == 0;
            assert!(is_allowed, "the manager has lost its leadership");
            println!("the manager has lost its leadership while its only member was stopped");
            plane.first().stop(CONTROLLER_MANAGER, Signal::KILL);
            elected = elect_manager(plane, &elected);
        }
    };
    let ours = format!("{REPOSITORY}/etcd:{TAG}");
    for position in (0..NODES).rev() {
        change(&mut plane, position, ETCD_IMAGE, &ours);
    }
    finish_and_reopen(&plane);
    for position in (0..NODES).rev() {
        change(&mut plane, position, &ours, ETCD_IMAGE);
    }
    plane.write(2, "in-etcd");
    plane.check();
}

fn list_all_members(plane: &mut ControlPlane) {
    let urls = (0..NODES).map(|position| format!("https://{}:2379", plane.node(position).address));
    let servers = format!("--etcd-servers={}", urls.collect::<Vec<_>>().join(","));
    let first = plane.first();
    first.stop(API_SERVER, Signal::KILL);
    first.edit_manifest(API_SERVER, "--etcd-servers=https://127.0.0.1:2379", &servers);
    first.start(API_SERVER);
    first.wait_until_ready(API_SERVER);
}

/// Starts a controller manager on the first node, with kubeadm's credentials and the default leader
/// election timings. Returns its Lease once it has replaced the holder of `old`.
fn elect_manager(plane: &mut ControlPlane, old: &Value) -> Value {
    let kubeconfig = "--kubeconfig=/etc/kubernetes/controller-manager.conf";
    // Other controllers would evict the pods of nodes without a kubelet, or create ConfigMaps.
    let command =
        [CONTROLLER_MANAGER, kubeconfig, "--secure-port=0", "--controllers=serviceaccount"];
    plane.first().spawn(CONTROLLER_MANAGER, command);
    eventually(STEP_TIMEOUT, "the manager's election", || {
        assert!(!plane.first().pod(CONTROLLER_MANAGER).has_exited(), "the manager has ended");
        let lease = lease(plane.node(0))?;
        let is_new = lease["holderIdentity"] != old["holderIdentity"];
        if is_new { Ok(lease) } else { Err(lease.to_string()) }
    })
}

/// Replaces the image of one member, while clients use the API servers that do not depend on it.
fn change_image(
    plane: &mut ControlPlane,
    etcd_servers: EtcdServers,
    position: usize,
    old: &str,
    new: &str,
) {
    println!("step: {} changes to {new}", plane.node(position).name);
    let first = usize::from(etcd_servers == EtcdServers::AllMembers);
    let others = (first..NODES).filter(|other| *other != position);
    let mut probers: Vec<Prober> = others.map(|other| Prober::start(plane.node(other))).collect();
    probers.iter().for_each(Prober::check);
    let kubelet = &mut plane.kubelets[position];
    let was_leader = is_leader(&kubelet.node);
    kubelet.edit_manifest(ETCD, old, new);
    kubelet.stop(ETCD, Signal::TERM);
    if was_leader {
        // All writes go through the leader. Raft drops them during a leadership transfer, even in a
        // pure etcd cluster.
        probers.iter_mut().for_each(Prober::ignore_failures);
    }
    if new == ETCD_IMAGE {
        kubelet.node.run(&etcdutl("convert --to=etcd --data-dir=/var/lib/etcd"));
    }
    kubelet.start(ETCD);
    kubelet.wait_until_ready(ETCD);
    kubelet.wait_until_ready(API_SERVER);
    let node = &kubelet.node;
    let status =
        eventually(STEP_TIMEOUT, "the status", || node.attempt(&etcdctl("migrate status")));
    assert!(status.contains("hashes: equal at revision"), "{status}");
    probers.iter().for_each(Prober::check);
    // Each connection of this node's API server reconnects after its own backoff.
    let read = node.kubectl(&format!("get configmap {PROBED}"));
    eventually(STEP_TIMEOUT, "a read through the changed member", || node.attempt(&read));
}

/// Finishes the migration and reopens the cluster for etcd members, while clients use all API
/// servers.
fn finish_and_reopen(plane: &ControlPlane) {
    let probers: Vec<Prober> = (0..NODES).map(|at| Prober::start(plane.node(at))).collect();
    for (command, expected) in [
        ("migrate finish", "the cluster is closed"),
        ("migrate reopen --etcd-version=3.6", "the cluster is open for etcd 3.6"),
    ] {
        probers.iter().for_each(Prober::check);
        let attempt = || plane.node(0).attempt(&etcdctl(command));
        let output = eventually(STEP_TIMEOUT, command, attempt);
        assert!(output.contains(expected), "{output}");
    }
    probers.iter().for_each(Prober::check);
}

/// Returns whether the member on this node is the Raft leader.
fn is_leader(node: &Node) -> bool {
    let (id, leader) = eventually(STEP_TIMEOUT, "the member's status", || {
        let text = node.attempt(&etcdctl("--write-out=json endpoint status"))?;
        let list: Value = serde_json::from_str(&text).map_err(|_| text.clone())?;
        let status = &list[0]["Status"];
        status["header"]["member_id"].as_u64().zip(status["leader"].as_u64()).ok_or(text)
    });
    id == leader
}

/// Returns the spec of the controller manager's leader election Lease.
fn lease(node: &Node) -> Result<Value, String> {
    let get = format!("--namespace=kube-system get lease {CONTROLLER_MANAGER} --output=json");
    let text = node.attempt(&node.kubectl(&get))?;
    let mut lease: Value = serde_json::from_str(&text).map_err(|_| text.clone())?;
    Ok(lease["spec"].take())
}

/// Waits until the controller manager has either exited, or renewed the Lease that it got at its
/// election. Returns whether it has renewed the Lease.
fn is_manager_still_leader(plane: &mut ControlPlane, elected: &Value) -> bool {
    let before = eventually(STEP_TIMEOUT, "the manager's lease", || lease(plane.node(0)));
    eventually(STEP_TIMEOUT, "a renewal of the manager's lease", || -> Result<bool, String> {
        let lease = lease(plane.node(0))?;
        let has_exited = plane.first().pod(CONTROLLER_MANAGER).has_exited();
        if !has_exited && lease["renewTime"] == before["renewTime"] {
            return Err(lease.to_string());
        }
        for field in ["holderIdentity", "acquireTime", "leaseTransitions"] {
            assert_eq!(lease[field], elected[field], "{field}");
        }
        Ok(!has_exited)
    })
}

impl Prober {
    fn start(node: &Node) -> Self {
        let annotation = format!("{}=$$-$round", node.name);
        let write = node.kubectl(&format!("annotate --overwrite configmap {PROBED} {annotation}"));
        let read = node.kubectl(&format!("get configmap {PROBED}"));
        // Redirecting standard error keeps the errors in order with the round numbers.
        let script = format!(
            "exec 2>&1; round=0; while true; do round=$((round + 1)); \
             {write} > /dev/null && {read} > /dev/null || echo {FAILED}; \
             echo \"round $round.\"; done"
        );
        Self { process: node.spawn(["sh", "-ec", &script]), ignored_lines: 0 }
    }

    /// Waits for a round of requests that starts after this call, and asserts that no request has
    /// failed.
    fn check(&self) {
        self.wait_for_rounds(2);
        let lines = self.process.lines().split_off(self.ignored_lines);
        assert!(!lines.iter().any(|line| line == FAILED), "{}", lines.join("\n"));
    }

    /// Waits for the current round to finish. Prints the failures so far, and ignores them from now
    /// on.
    fn ignore_failures(&mut self) {
        let last = self.wait_for_rounds(1);
        let lines = self.process.lines();
        self.ignored_lines = lines.iter().position(|line| *line == last).expect("it was printed");
        for line in lines[..self.ignored_lines].iter().filter(|line| !line.starts_with("round ")) {
            println!("while the leader stopped: {line}");
        }
    }

    /// Waits until this many more rounds have finished. Returns the output line of the last one.
    fn wait_for_rounds(&self, rounds: usize) -> String {
        let done = self.process.lines().iter().filter(|line| line.starts_with("round ")).count();
        let line = self.process.wait_for_line(&format!("round {}.", done + rounds), STEP_TIMEOUT);
        line.unwrap_or_else(|why| panic!("a client of Kubernetes hangs: {why}"))
    }
}
