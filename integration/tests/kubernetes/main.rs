//! Tests etcdd under Kubernetes, with the real `kubeadm` and `kube-apiserver`.
//!
//! They cover the steps of `docs/guide/kubeadm.md` on three nodes, a node-by-node migration from
//! etcd, and API servers that use the gRPC proxy or a member whose log is in PostgreSQL (a
//! journal).
//!
//! Each node has its own network and mount namespaces, and reaches only the other nodes. The test
//! acts as the kubelet: it runs the commands in kubeadm's manifests. It needs root, and the
//! binaries that `integration/setup kubernetes` installs. Only the Helm chart runs on a real
//! kubelet.

mod chart;
mod journal;
mod kubelet;
mod migration;
mod node;
mod proxy;
mod recovery;
mod rollback;
mod steps;

use steps::ControlPlane;

#[test]
fn a_stacked_control_plane_survives_its_whole_lifecycle() {
    let mut plane = ControlPlane::init(None);
    plane.join(1);
    plane.join(2);
    plane.write_and_watch(1, 2);
    plane.lose_a_member();
    plane.upgrade();
    plane.restore_a_backup();
    plane.return_to_etcd();
    plane.move_from_etcd();
    plane.reset(2);
}
