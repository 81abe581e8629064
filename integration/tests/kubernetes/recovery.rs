//! Recovers a member from data that lacks the last writes, while its API server keeps running.

use integration::eventually;
use rustix::process::Signal;
use serde_json::Value;

use crate::kubelet::{API_SERVER, ETCD};
use crate::node::{Node, STEP_TIMEOUT};
use crate::steps::{ControlPlane, etcdctl, etcdutl};

/// Revision 0 lets the API server respond from its watch cache.
const LIST_FROM_CACHE: &str = "get --raw /api/v1/namespaces/shop/configmaps?resourceVersion=0";

#[test]
fn an_attached_api_server_lists_the_right_objects_after_a_force_and_after_a_restore() {
    let mut plane = ControlPlane::prepare(1);
    for component in [ETCD, API_SERVER] {
        start(&mut plane, component);
    }
    let node = plane.node(0);
    node.run(&node.kubectl("create namespace shop"));
    create_and_list(node, "kept", &["kept"]);

    plane.first().stop(ETCD, Signal::TERM);
    plane.node(0).run("cp -a /var/lib/etcd /var/lib/etcd-lagging");
    start(&mut plane, ETCD);
    create_and_list(plane.node(0), "lost", &["kept", "lost"]);
    plane.first().stop(ETCD, Signal::KILL);
    plane.node(0).run("rm -r /var/lib/etcd");
    plane.node(0).run("mv /var/lib/etcd-lagging /var/lib/etcd");
    let force = format!("    - etcd\n    - --force-new-cluster-on={}\n", plane.node(0).name);
    plane.edit_manifests(ETCD, "    - etcd\n", &force);
    start(&mut plane, ETCD);
    plane.edit_manifests(ETCD, &force, "    - etcd\n");
    create_and_list(plane.node(0), "new", &["kept", "new"]);

    let node = plane.node(0);
    node.run(&etcdctl("backup save /var/lib/backups"));
    create_and_list(node, "unsaved", &["kept", "new", "unsaved"]);
    plane.first().stop(ETCD, Signal::KILL);
    let node = plane.node(0);
    node.run("rm -r /var/lib/etcd");
    node.run(&etcdctl("backup restore /var/lib/backups /run/backup.db"));
    let name = &node.name;
    let url = format!("https://{}:2380", node.address);
    node.run(&etcdutl(&format!(
        "snapshot restore /run/backup.db --data-dir=/var/lib/etcd --name={name} \
         --initial-advertise-peer-urls={url} --initial-cluster={name}={url}"
    )));
    start(&mut plane, ETCD);
    create_and_list(plane.node(0), "restored", &["kept", "new", "restored"]);
    assert!(!plane.first().pod(API_SERVER).has_exited());
}

fn start(plane: &mut ControlPlane, component: &'static str) {
    plane.first().start(component);
    plane.first().wait_until_ready(component);
}

/// Creates a ConfigMap, and waits until the watch cache has exactly those in `expected`.
fn create_and_list(node: &Node, name: &str, expected: &[&str]) {
    eventually(STEP_TIMEOUT, name, || {
        let created = node.attempt(&node.kubectl(&format!("create -n shop configmap {name}")));
        created
            .or_else(|error| if error.contains("already exists") { Ok(error) } else { Err(error) })
    });
    eventually(STEP_TIMEOUT, "the cached list", || {
        let list = node.attempt(&node.kubectl(LIST_FROM_CACHE))?;
        let list: Value = serde_json::from_str(&list).map_err(|error| error.to_string())?;
        let items = list["items"].as_array().into_iter().flatten();
        let names = Vec::from_iter(items.filter_map(|item| item["metadata"]["name"].as_str()));
        if names == expected { Ok(()) } else { Err(format!("it has {names:?}")) }
    });
}
