//! Finds a namespace deletion in the audit log and rolls it back, while etcdd and the API server
//! keep running. The commands come from `docs/operations/rollback.md`.

use std::collections::BTreeSet;

use integration::eventually;
use rustix::process::Signal;
use serde_json::Value;

use crate::kubelet::{API_SERVER, ETCD};
use crate::node::{Node, STEP_TIMEOUT, wait_for_output};
use crate::steps::{ControlPlane, etcdctl};

const CONFIG_MAPS: usize = 1_000;
const CONFIG_MAPS_PATH: &str = "/api/v1/namespaces/many/configmaps";
const CONTROLLER_MANAGER: &str = "kube-controller-manager";
const GUIDE: &str = include_str!("../../../docs/operations/rollback.md");
const LIST_OBJECTS: &str = "get -n shop \
    configmaps,secrets,serviceaccounts,deployments,replicasets,pods --no-headers -o \
    custom-columns=KIND:.kind,NAME:.metadata.name,UID:.metadata.uid,DATA:.data";

#[test]
fn a_deleted_namespace_is_restored_from_the_history_and_from_an_encrypted_backup() {
    let mut plane = ControlPlane::prepare(1);
    plane.edit_manifests(
        ETCD,
        "    - etcd\n",
        "    - etcd\n    - --audit-log-outputs=/var/lib/etcd/audit.log\n",
    );
    for component in [ETCD, API_SERVER] {
        plane.first().start(component);
        plane.first().wait_until_ready(component);
    }
    start_manager(&mut plane);
    let objects = create_objects(plane.node(0));
    shell(plane.node(0), "age-keygen -o key");
    let save = "etcdctl backup save backups --encrypt-to $(age-keygen -y key)";
    let compact = "etcdctl compaction $(etcdctl get k -w json | jq .header.revision)";

    for (prepare, source) in [
        ("true".to_owned(), ""),
        (format!("{save}; {compact}"), "--from-backup backups --identity-file key"),
    ] {
        let node = plane.node(0);
        shell(node, save);
        node.run(&node.kubectl("delete namespace shop"));
        let watch = node.spawn(node.kubectl("get namespaces --watch").split_whitespace());
        watch.wait_for_line("kube-system", STEP_TIMEOUT).expect("the watch starts");
        plane.first().stop(CONTROLLER_MANAGER, Signal::TERM);

        let node = plane.node(0);
        // A custom resource type can have the same name as the namespace. Its keys must not be
        // rolled back.
        let bystander = "/registry/example.com/shop/other";
        shell(node, &format!("etcdctl put {bystander} $RANDOM"));
        let kept = shell(node, &format!("etcdctl get {bystander}"));
        shell(node, &prepare);
        let revision = revision_before_deletion(node);
        let script = guide_snippet("REV=4711").replace("REV=4711", &format!("REV={revision}"));
        shell(
            node,
            &script.replace("etcdctl rollback", &format!("etcdctl rollback --yes {source}")),
        );
        watch
            .wait_for_line_with(&["shop", "Active"], STEP_TIMEOUT)
            .expect("watchers see it return");

        assert_eq!(shell(node, &format!("etcdctl get {bystander}")), kept);
        start_manager(&mut plane);
        let node = plane.node(0);
        wait_for_garbage_collection(node);
        assert_eq!(node.run(&node.kubectl(LIST_OBJECTS)), objects);
    }
    assert!(!plane.first().pod(ETCD).has_exited() && !plane.first().pod(API_SERVER).has_exited());
}

#[test]
fn every_list_plus_its_watch_is_complete_during_a_rollback_of_1000_objects() {
    let mut plane = ControlPlane::prepare(1);
    for component in [ETCD, API_SERVER] {
        plane.first().start(component);
        plane.first().wait_until_ready(component);
    }
    let node = plane.node(0);
    let manifest =
        |at| format!("---\n{{apiVersion: v1, kind: ConfigMap, metadata: {{name: c{at}}}}}\n");
    node.write("/run/objects.yaml", String::from_iter((0..CONFIG_MAPS).map(manifest)));
    node.run(&node.kubectl("create namespace many"));
    node.run(&node.kubectl("create -n many -f /run/objects.yaml"));
    let revision = shell(node, "etcdctl get k -w json | jq .header.revision");
    node.run(&node.kubectl(&format!("delete --raw {CONFIG_MAPS_PATH}")));

    let rollback = format!("etcdctl rollback --yes --rev {revision} /registry/configmaps/many/");
    let lists = std::thread::scope(|scope| {
        let rolling_back = scope.spawn(|| shell(node, &rollback));
        let mut lists = Vec::new();
        while !rolling_back.is_finished() {
            lists.push(list_config_maps(node));
        }
        lists
    });
    let partial = lists.iter().filter(|(names, _)| (1..CONFIG_MAPS).contains(&names.len()));
    assert_ne!(partial.clone().count(), 0, "no list overlaps the rollback");
    for (names, version) in partial {
        let path = format!("{CONFIG_MAPS_PATH}?watch=1&resourceVersion={version}");
        let watch = node.spawn(node.kubectl(&format!("get --raw {path}")).split_whitespace());
        eventually(STEP_TIMEOUT, "the rest of the objects", || {
            let events = watch.lines().into_iter().filter_map(|it| serde_json::from_str(&it).ok());
            let mut all = names.clone();
            all.extend(events.map(|event: Value| event["object"]["metadata"]["name"].to_string()));
            let counts = format!("{} listed, {} with the watch", names.len(), all.len());
            if all.len() == CONFIG_MAPS { Ok(()) } else { Err(counts) }
        });
    }
}

/// Returns the names in a consistent list, and its resource version.
fn list_config_maps(node: &Node) -> (BTreeSet<String>, String) {
    let list = node.run(&node.kubectl(&format!("get --raw {CONFIG_MAPS_PATH}")));
    let list: Value = serde_json::from_str(&list).expect("it is JSON");
    let items = list["items"].as_array().expect("it is a list").iter();
    let version = list["metadata"]["resourceVersion"].as_str().expect("it is text");
    (items.map(|item| item["metadata"]["name"].to_string()).collect(), version.to_owned())
}

fn start_manager(plane: &mut ControlPlane) {
    let flags = "--kubeconfig=/etc/kubernetes/super-admin.conf --secure-port=0 \
        --leader-elect=false \
        --controllers=namespace,garbagecollector,serviceaccount,deployment,replicaset";
    plane
        .first()
        .spawn(CONTROLLER_MANAGER, [CONTROLLER_MANAGER].into_iter().chain(flags.split(' ')));
}

fn create_objects(node: &Node) -> String {
    for object in [
        "namespace shop",
        "configmap prices --from-literal=tea=3",
        "secret generic login --from-literal=password=tea",
        "deployment web --image=localhost/web --replicas=2",
    ] {
        node.run(&node.kubectl(&format!("create -n shop {object}")));
    }
    eventually(STEP_TIMEOUT, "the pods", || {
        let objects = node.run(&node.kubectl(LIST_OBJECTS));
        if objects.matches("Pod ").count() == 2 { Ok(objects) } else { Err(objects) }
    })
}

/// Returns the last revision before the namespace was marked as terminating. In the audit log, the
/// first put creates the namespace, and the second one marks it.
fn revision_before_deletion(node: &Node) -> i64 {
    let listed = eventually(STEP_TIMEOUT, "the audit record of the deletion", || {
        let listed = shell(node, guide_snippet("select(.key == \"/registry/namespaces/shop\")"));
        if listed.trim_end().ends_with("delete") { Ok(listed) } else { Err(listed) }
    });
    assert!(listed.contains("kube-apiserver-etcd-client"), "{listed}");
    let puts: Vec<&str> =
        listed.lines().rev().skip(1).take_while(|it| it.ends_with("put")).collect();
    let marked = puts[puts.len() - 2].split(' ').next().and_then(|it| it.parse::<i64>().ok());
    marked.expect("a line starts with a revision") - 1
}

/// Waits for the garbage collector. A foreground deletion completes only when it has started and
/// has seen all objects.
fn wait_for_garbage_collection(node: &Node) {
    node.run(&node.kubectl("create -n shop configmap probe"));
    node.run(&node.kubectl("delete -n shop configmap probe --cascade=foreground"));
}

fn guide_snippet(text: &str) -> &'static str {
    let mut blocks = GUIDE.split("```sh\n").skip(1).filter_map(|rest| rest.split("```").next());
    blocks.find(|block| block.contains(text)).expect("the guide has this command")
}

fn shell(node: &Node, script: &str) -> String {
    let script = format!("cd /run; etcdctl() {{ {}; }}\n{script}", etcdctl("\"$@\""));
    wait_for_output(node.spawn(["bash", "-eo", "pipefail", "-c", &script]))
        .unwrap_or_else(|error| panic!("{script}\n{error}"))
}
