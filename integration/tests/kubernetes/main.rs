//! The steps of `docs/guide/kubeadm.md`, with the real `kubeadm` and `kube-apiserver` on three
//! nodes, a migration from etcd node by node, an API server behind the gRPC proxy, and one on a
//! journal.
//!
//! Each node has its own network and mount namespaces, and reaches only the other nodes. The test
//! takes the place of the kubelet: it runs the commands of kubeadm's manifests. It needs root, and
//! the programs of `integration/setup kubernetes`. Only the Helm chart runs on a real kubelet.

mod chart;
mod journal;
mod kubelet;
mod migration;
mod node;
mod proxy;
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
