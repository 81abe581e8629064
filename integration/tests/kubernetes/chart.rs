//! Tests the Helm chart by following `docs/guide/helm.md`, on a single Kubernetes node with a real
//! kubelet and containerd.

mod gitops;
mod rendering;

use std::path::Path;
use std::process::Command;
use std::thread;

use integration::{Process, Server, eventually};
use serde_json::{Value, json};
use tempfile::TempDir;

use crate::kubelet::REPOSITORY;
use crate::node::{Network, Node, STEP_TIMEOUT, wait_for_output};
use crate::steps::TAG;

const CHART: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../packaging/helm/etcdd");
const SCRIPTS: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/kubernetes/chart");

/// A command prefix that keeps Helm and `kubectl` from using the user's own configuration.
const AS_ADMIN: &str = "env HOME=/run KUBECONFIG=/etc/kubernetes/super-admin.conf";

const MEMBERS: &str = "--selector=app.kubernetes.io/component=member";

#[test]
fn a_release_keeps_its_data_through_scaling_upgrades_and_lost_volumes() {
    let mut cluster = ChartCluster::start();
    // An upgrade can add a cluster to a release, which must then be closed like a new one.
    for step in ["helm create /run/app", "rm -r /run/app/templates", "helm install app /run/app"] {
        cluster.run(step);
    }
    let error = cluster.attempt(&format!("helm upgrade app {CHART}")).expect_err("it is open");
    assert!(error.contains("--set insecure=true"), "{error}");

    cluster.run(&format!("helm install plain {CHART} --set=insecure=true,replicas=5 --wait"));
    let members = "kubectl exec plain-etcdd-0 -- etcdctl autopilot status";
    wait_for("voters: 5, wanted: 5", || cluster.attempt(members));
    cluster.run(&format!("helm upgrade plain {CHART} --set=replicas=3"));
    cluster.run("helm uninstall plain");
    cluster.run(&format!("kubectl delete pods {MEMBERS} --ignore-not-found"));
    let notes =
        cluster.run(&format!("helm install plain {CHART} --set=insecure=true,replicas=5 --wait"));
    assert!(notes.contains("this release is open"), "{notes}");
    wait_for("voters: 5, wanted: 5", || cluster.attempt(members));
    cluster.run("helm uninstall plain");

    cluster.run(&format!("helm install etcd {CHART} --values=/run/values.yaml --wait"));
    cluster.check(3);
    for step in ["user add root --no-password", "user grant-role root root", "auth enable"] {
        cluster.run(&etcdctl(step));
    }
    for (name, is_peer) in [("peer", true), ("server", false), ("root", false)] {
        let response = cluster.attempt(&format!(
            "curl --fail --cacert /run/ca.crt --cert /run/{name}.crt --key /run/{name}.key \
             https://etcd-0.etcd-peers.default.svc.cluster.local:2380/members"
        ));
        assert_eq!(response.is_ok(), is_peer, "{name}: {response:?}");
    }
    scale(&mut cluster);
    restart(&mut cluster);

    delete(&cluster, "pvc/data-etcd-0 pod/etcd-0");
    cluster.check(3);
    lose_two_volumes(&cluster);
    restore(&cluster);
}

#[test]
fn old_and_new_releases_wait_after_losing_all_volumes() {
    let cluster = ChartCluster::start();
    let ports = || cluster.attempt("kubectl get service etcd-peers --output=jsonpath={..ports}");
    let size = || cluster.run("kubectl get statefulset etcd --output=jsonpath={..storage}");
    let lose_all_volumes = || {
        wait_for("founded", ports);
        cluster.run(&format!("kubectl delete pvc,pods {MEMBERS}"));
        wait_for("kubectl delete service etcd-peers", || cluster.attempt("kubectl logs etcd-0"));
    };

    // An open release of the last chart needs no new value, and no pod restarts.
    export_chart(integration::PREVIOUS_RELEASE, &cluster.node.path("/run/old.tgz"));
    let values = format!("--set=image.tag={TAG},resources.requests.memory=128Mi --wait");
    cluster.run(&format!("helm install etcd /run/old.tgz {values}"));
    let pods = format!("kubectl get pods {MEMBERS} --output=jsonpath={{..containerID}}");
    let containers = cluster.run(&pods);
    cluster.run(&format!("helm upgrade etcd {CHART} {values}"));
    assert_eq!((cluster.run(&pods), size().trim()), (containers, "8Gi"));
    lose_all_volumes();
    cluster.run("kubectl delete service etcd-peers");
    cluster.run(&upgrade("replicas=3"));
    cluster.retry("kubectl exec etcd-0 -- etcdctl put key value");
    assert!(ports().unwrap().contains("founded"));

    // A reinstallation is a new start too.
    cluster.run("helm uninstall etcd");
    cluster.run(&format!("kubectl delete pvc,pods {MEMBERS}"));
    let tls = "--set=tls.peerSecret=peer,tls.serverSecret=server,tls.clientSecret=root";
    cluster.run(&format!("helm install etcd {CHART} {tls} {values}"));
    cluster.run("kubectl wait job/etcd-install --for=condition=Complete --timeout=3m");
    assert_eq!(size().trim(), "10Gi");
    assert!(ports().unwrap().contains("founded"));
    let error = cluster.attempt(&upgrade("tls.clientCertAuth=false")).expect_err("it would open");
    assert!(error.contains("--set insecure=true"), "{error}");
    cluster.run(&upgrade("replicas=3"));
    cluster.run("helm rollback etcd 1");
    cluster.run("kubectl wait job/etcd-install --for=condition=Complete --timeout=3m");
    lose_all_volumes();
}

#[test]
fn an_upgrade_keeps_the_quorum_and_repairs_broken_pods() {
    let mut cluster = ChartCluster::start();
    cluster.run(&format!("helm install etcd {CHART} --values=/run/values.yaml --wait"));
    cluster
        .attempt(&upgrade("flags.no-such-flag=true,hook.timeoutSeconds=30"))
        .expect_err("a typo");
    wait_for("no-such-flag", || cluster.attempt("kubectl logs etcd-2"));
    cluster.write_during("helm rollback etcd 1");
    cluster.check(3);

    let others = "kubectl get pods etcd-1 etcd-2 --output=jsonpath={..containerID}";
    let containers = cluster.run(others);
    cluster.run("kubectl set image pod/etcd-0 etcdd=localhost/missing");
    cluster.run("kubectl wait pod/etcd-0 --for=condition=Ready=false --timeout=3m");
    let error = cluster
        .attempt(&upgrade("flags.no-such-flag=true,hook.timeoutSeconds=40"))
        .expect_err("etcd-0 stays down");
    assert!(error.contains("post-upgrade hooks failed"), "{error}");
    assert_eq!(cluster.run(others), containers, "the survivors keep running");
    cluster.write_during(&upgrade("podAnnotations.changed=yes --wait"));
    cluster.write_during("kubectl rollout status statefulset/etcd");
    cluster.check(3);
    let changed =
        cluster.run(&format!("kubectl get pods {MEMBERS} --output=jsonpath={{..changed}}"));
    assert_eq!(changed, "yes yes yes");
    for (name, reason) in
        [("other", "the name must stay etcd"), ("etcd", "the selector cannot change")]
    {
        let error =
            cluster.attempt(&upgrade(&format!("fullnameOverride={name}"))).expect_err(reason);
        assert!(error.contains(reason), "{error}");
    }
}

/// With this feature gate, Kubernetes counts the broken pod as unavailable, and does not replace
/// it.
#[test]
fn a_rollback_repairs_a_pod_with_the_max_unavailable_gate() {
    let mut cluster = ChartCluster::start_with("MaxUnavailableStatefulSet=true", "");
    cluster.run(&format!("helm install etcd {CHART} --values=/run/values.yaml --wait"));
    cluster
        .attempt(&upgrade("flags.no-such-flag=true,hook.timeoutSeconds=30"))
        .expect_err("a typo");
    wait_for("no-such-flag", || cluster.attempt("kubectl logs etcd-2"));
    cluster.write_during("helm rollback etcd 1");
    cluster.check(3);
}

#[test]
fn a_release_of_0_1_5_upgrades_without_losing_a_client_and_can_then_distrust_the_root() {
    let old = Server::of_previous_release().path;
    let image = format!("{} {REPOSITORY}/etcd:3.7.5-5", old.display());
    let mut cluster = ChartCluster::start_with("MaxUnavailableStatefulSet=false", &image);
    export_chart(integration::PREVIOUS_RELEASE, &cluster.node.path("/run/old.tgz"));
    let secrets = "tls.peerSecret=own-peer,tls.serverSecret=own-server,tls.clientSecret=own-root";
    cluster.run(&format!(
        "helm install etcd /run/old.tgz --values=/run/values.yaml --set={secrets} --wait"
    ));
    let open = "--reset-then-reuse-values --set=insecure=false,tls.clientCertAuth=false";
    let error = cluster.attempt(&format!("helm upgrade etcd {CHART} {open}")).expect_err(open);
    assert!(error.contains("--reuse-values --set insecure=true"), "{error}");
    cluster.write_during(&format!("helm upgrade etcd {CHART} --reset-then-reuse-values --wait"));
    cluster.check(3);
    let as_root =
        |issuer: &str| etcdctl("get key").replace("/root.crt", &format!("/{issuer}-root.crt"));
    cluster.run(&as_root("sibling"));

    cluster.run(&upgrade("tls.trustBundle.configMap=issuer,tls.trustBundle.key=own.crt --wait"));
    cluster.retry(&as_root("own"));
    cluster.attempt(&as_root("sibling")).expect_err("only the own issuer is trusted");
}

#[test]
fn an_upgrade_keeps_only_the_openings_of_the_present_objects() {
    let cluster = ChartCluster::start();
    for (kind, plural) in [("Certificate", "certificates"), ("Issuer", "issuers")] {
        let schema = json!({ "type": "object", "x-kubernetes-preserve-unknown-fields": true });
        let schema = json!({ "openAPIV3Schema": schema });
        let version = json!({ "name": "v1", "served": true, "storage": true, "schema": schema });
        let definition = json!({
            "apiVersion": "apiextensions.k8s.io/v1",
            "kind": "CustomResourceDefinition",
            "metadata": { "name": format!("{plural}.cert-manager.io") },
            "spec": {
                "group": "cert-manager.io",
                "scope": "Namespaced",
                "names": { "kind": kind, "plural": plural },
                "versions": [version],
            },
        });
        std::fs::write(cluster.node.path("/run/crd.json"), definition.to_string()).unwrap();
        cluster.run("kubectl apply --filename=/run/crd.json");
    }
    cluster.run("kubectl wait crd --all --for=condition=Established");
    let helm = |values: &str| {
        cluster.attempt(&format!("helm upgrade --install etcd {CHART} --no-hooks --set={values}"))
    };
    let company = "tls.certManager.enabled=true,tls.certManager.issuerRef.name=company";
    helm("tls.certManager.enabled=true").expect("it has its own CA");
    assert!(helm(company).expect_err("the issuer is new").contains("any CA below its root"));
    helm(&format!("{company},tls.certManager.issuerIsRoot=true")).expect("it is a root");
    helm(company).expect("the members trust that issuer already");
    helm(&format!("{company},tls.trustBundle.configMap=issuer")).expect("it has a bundle");
    assert!(helm(company).expect_err("the bundle is gone").contains("any CA below its root"));

    cluster.run("kubectl delete statefulset etcd");
    cluster.run(&format!("kubectl delete pods {MEMBERS} --ignore-not-found"));
    assert!(helm("replicas=3").expect_err("it would open").contains("--set insecure=true"));
}

#[test]
fn an_update_stops_at_the_first_pod_that_refuses_clients() {
    let cluster = ChartCluster::start();
    let values = "--values=/run/values.yaml --set=tls.peerSecret=own-peer";
    cluster.run(&format!("helm install etcd {CHART} {values} --wait"));
    let survivors = "kubectl get pods etcd-0 etcd-1 --output=jsonpath={..containerID}";
    let containers = cluster.run(survivors);
    // This CA has signed only the peer certificates.
    let bundle = "tls.trustBundle.configMap=issuer,tls.trustBundle.key=own.crt";
    let line = upgrade(&format!("{bundle},hook.timeoutSeconds=60"));
    let helm = cluster.node.spawn(format!("{AS_ADMIN} {line}").split_whitespace());
    wait_for("etcd-2 does not serve this hook", || cluster.attempt("kubectl logs job/etcd-resume"));
    wait_for_output(helm).expect_err("the update is paused");
    assert_eq!(cluster.run(survivors), containers);
    cluster.run("helm rollback etcd 1");
    cluster.check(3);

    // Both new pods reject the Helm hook's connection. Neither may block the other from being
    // fixed.
    let line = upgrade(&format!("{bundle},replicas=5,hook.timeoutSeconds=60"));
    cluster.attempt(&line).expect_err("the update is paused");
    cluster.run(&upgrade("replicas=5,tls.trustBundle.configMap="));
    cluster.check(5);
}

/// Orphaning the pods and recreating the StatefulSet is the usual way to change the volume
/// template.
#[test]
fn an_upgrade_without_the_statefulset_restarts_no_pod() {
    let cluster = ChartCluster::start();
    cluster.run(&format!("helm install etcd {CHART} --set=insecure=true,replicas=5 --wait"));
    let survivors = "kubectl get pods etcd-1 etcd-2 --output=jsonpath={..containerID}";
    let containers = cluster.run(survivors);
    let orphan = "kubectl delete statefulset etcd --cascade=orphan";
    let wait_for_three = || {
        let ready = "kubectl get statefulset etcd --output=jsonpath=({.status.readyReplicas})";
        wait_for("(3)", || cluster.attempt(ready));
        let status = "kubectl exec etcd-0 -- etcdctl autopilot status";
        wait_for("voters: 3, wanted: 3", || cluster.attempt(status));
    };
    cluster.run(orphan);
    cluster.run(&upgrade("replicas=3,storage.size=7Gi"));
    wait_for_three();

    cluster.run(orphan);
    let error = cluster.attempt(&upgrade("tls.peerSecret=peer --no-hooks")).expect_err("peer TLS");
    assert!(error.contains("the founders must stay http:"), "{error}");
    let line = upgrade("flags.no-such-flag=true,hook.timeoutSeconds=20");
    let helm = cluster.node.spawn(format!("{AS_ADMIN} {line}").split_whitespace());
    wait_for("this would restart etcd-0", || cluster.attempt("kubectl logs job/etcd-members"));
    wait_for_output(helm).expect_err("a refusal");
    cluster.attempt("kubectl get statefulset etcd").expect_err("nothing has changed");

    // A voter that is down does not block the upgrade.
    cluster.run("kubectl delete pod etcd-0");
    cluster.run(&upgrade("storage.size=8Gi"));
    wait_for_three();
    assert_eq!(cluster.run(survivors), containers);
}

#[test]
fn a_pod_that_fails_during_an_update_pauses_it() {
    let mut cluster = ChartCluster::start();
    cluster.run(&format!("helm install etcd {CHART} --values=/run/values.yaml --wait"));
    let survivor = "kubectl get pod etcd-1 --output=jsonpath={..containerID}";
    let container = cluster.run(survivor);
    // The missing Secret keeps the first updated pod from starting.
    let line = upgrade("envFrom[0].secretRef.name=gate,hook.timeoutSeconds=90");
    let helm = cluster.node.spawn(format!("{AS_ADMIN} {line}").split_whitespace());
    wait_for("gate", || cluster.attempt("kubectl get pod etcd-2 --output=jsonpath={..envFrom}"));
    cluster.run("kubectl set image pod/etcd-0 etcdd=localhost/missing");
    cluster.run("kubectl wait pod/etcd-0 --for=condition=Ready=false --timeout=3m");
    cluster.run("kubectl create secret generic gate");
    cluster.run("kubectl wait pod/etcd-2 --for=condition=Ready --timeout=3m");
    wait_for_output(helm).expect_err("etcd-0 stays down");
    assert_eq!(cluster.run(survivor), container);
    let error = cluster.attempt(&upgrade("hook.guardQuorum=false")).expect_err("a pause");
    assert!(error.contains("has paused updates"), "{error}");

    cluster.write_during(&upgrade("envFrom[0].secretRef.name=gate"));
    cluster.check(3);
    assert_ne!(cluster.run(survivor), container);
}

#[test]
fn clients_and_hooks_log_in_by_password_over_tls() {
    let cluster = ChartCluster::start();
    let values = "fullnameOverride=etcd,auth.rootPasswordSecret=password,tls.clientCertAuth=false,\
        networkPolicy.enabled=true,podSecurityContext.runAsUser=1000770000";
    for (verb, replicas) in [("install", 3), ("upgrade", 4)] {
        let notes = cluster.run(&format!(
            "helm {verb} shop {CHART} --values=/run/values.yaml --set={values},replicas={replicas} \
             --wait"
        ));
        assert!(!notes.contains("WARNING"), "{notes}");
    }
    let put = etcdctl("put key value").replace("--cert=/run/root.crt --key=/run/root.key", "");
    cluster.retry(&format!("{put} --user=root:secret"));
    assert!(cluster.attempt(&put).unwrap_err().contains("user name is empty"));
}

fn scale(cluster: &mut ChartCluster) {
    let pods = "kubectl get pods etcd-0 etcd-1 etcd-2 --output=jsonpath={..containerID}";
    let containers = cluster.run(pods);
    cluster.write_during(&upgrade("replicas=5 --wait"));
    cluster.check(5);
    cluster.write_during(&upgrade("replicas=3"));
    assert_eq!(cluster.members().lines().count(), 3, "the hook waits for the removals");
    cluster.run("kubectl wait --for=delete pod/etcd-3 pod/etcd-4 --timeout=3m");
    // The two pods return with the volumes of removed members.
    cluster.run("helm rollback etcd 2");
    cluster.check(5);
    cluster.run("helm rollback etcd 1");
    cluster.check(3);
    assert_eq!(cluster.run(pods), containers, "scaling restarts no other member");

    let error = cluster.attempt(&upgrade("replicas=5,founders=5")).expect_err("founders are fixed");
    assert!(error.contains("the founders must stay"), "{error}");
}

fn restart(cluster: &mut ChartCluster) {
    let members = cluster.members();
    cluster.write_during(&upgrade("flags.auto-compaction-retention=2h"));
    delete(cluster, &format!("pods {MEMBERS}"));
    cluster.check(3);
    assert_eq!(cluster.members(), members, "a stopping pod keeps its member");
    let budget = "kubectl get pdb etcd --output=jsonpath=({.status.disruptionsAllowed})";
    wait_for("(1)", || cluster.attempt(budget));
}

/// Deletes several pods or volume claims, and waits until they are gone. kubectl 1.34 cannot do the
/// waiting: it hangs if the StatefulSet recreates one object while it waits for another.
fn delete(cluster: &ChartCluster, objects: &str) {
    let list_uids = |objects| format!("kubectl get {objects} --output=jsonpath={{..metadata.uid}}");
    let deleted = cluster.run(&list_uids(objects));
    assert!(!deleted.trim().is_empty(), "nothing matches {objects}");
    cluster.run(&format!("kubectl delete {objects} --wait=false"));
    wait_for("gone", || {
        let existing = cluster.attempt(&list_uids("pods,pvc"))?;
        let remaining = deleted.split_whitespace().find(|uid| existing.contains(uid));
        Ok(remaining.unwrap_or("gone").to_owned())
    });
}

fn lose_two_volumes(cluster: &ChartCluster) {
    delete(cluster, "pvc/data-etcd-0 pvc/data-etcd-2 pod/etcd-0 pod/etcd-2");
    cluster.run("kubectl wait pod/etcd-1 --for=condition=Ready=false --timeout=3m");
    cluster.run(&upgrade("recoverFrom=etcd-1"));
    cluster.check(3);
    cluster.run(&upgrade("recoverFrom= --wait"));
    cluster.check(3);
}

fn restore(cluster: &ChartCluster) {
    let response = cluster.retry(&etcdctl("get none --write-out=json"));
    let response: Value = serde_json::from_str(&response).expect("etcdctl prints JSON");
    let newest = format!(" to {},", response["header"]["revision"]);
    wait_for(&newest, || cluster.attempt(&etcdctl("backup list /var/lib/volumes/backups")));

    cluster.run(&format!("kubectl delete pvc,pods {MEMBERS}"));
    wait_for("--backup-target has backups", || cluster.attempt("kubectl logs etcd-0"));
    let error =
        cluster.attempt(&upgrade("replicas=5,hook.timeoutSeconds=5")).expect_err("no quorum");
    assert!(error.contains("pre-upgrade hooks failed"), "{error}");
    cluster.run(&upgrade("backup.restore=true"));
    cluster.check(3);
    cluster.run(&upgrade("backup.restore=false --wait"));
    cluster.check(3);
}

/// A single-node Kubernetes cluster on which the chart is installed.
struct ChartCluster {
    /// The keys of the acknowledged writes.
    written: Vec<String>,
    _processes: Process,
    node: Node,
    _network: Network,
    _directory: TempDir,
}

impl ChartCluster {
    fn start() -> Self {
        Self::start_with("MaxUnavailableStatefulSet=false", "")
    }

    /// Starts Kubernetes. `images` lists the paths of additional server binaries, each followed by
    /// the name of the image to build from it.
    fn start_with(feature_gates: &str, images: &str) -> Self {
        let directory = TempDir::with_prefix("etcdd-chart-").expect("a temporary folder");
        let network = Network::new();
        let node = network.node(1, directory.path());
        let start = format!(
            "unshare --pid --kill-child --mount-proc {SCRIPTS}/start-node {} {feature_gates} {} \
             {REPOSITORY}/etcd:{TAG} {images}",
            node.address,
            Server::under_test().path.display()
        );
        let processes = node.spawn(start.split_whitespace());
        processes.wait_for_line("the node runs", STEP_TIMEOUT).expect("Kubernetes starts");
        node.run(&format!("{AS_ADMIN} {SCRIPTS}/prepare"));
        Self {
            written: Vec::new(),
            _processes: processes,
            node,
            _network: network,
            _directory: directory,
        }
    }

    fn attempt(&self, line: &str) -> Result<String, String> {
        self.node.attempt(&format!("{AS_ADMIN} {line}"))
    }

    #[track_caller]
    fn run(&self, line: &str) -> String {
        println!("{line}");
        self.node.run(&format!("{AS_ADMIN} {line}"))
    }

    fn retry(&self, line: &str) -> String {
        eventually(STEP_TIMEOUT, line, || self.attempt(line))
    }

    fn members(&self) -> String {
        self.retry(&etcdctl("member list"))
    }

    /// Runs a command, and writes keys through the Service until it exits.
    fn write_during(&mut self, line: &str) {
        println!("{line}");
        let mut command = self.node.spawn(format!("{AS_ADMIN} {line}").split_whitespace());
        eventually(STEP_TIMEOUT, line, || {
            let key = format!("key-{:06}", self.written.len());
            self.retry(&etcdctl(&format!("put {key} value")));
            self.written.push(key);
            command.has_exited().then_some(()).ok_or("it still runs")
        });
        wait_for_output(command).expect(line);
    }

    /// Waits for this number of voters. Each of them must have all acknowledged writes.
    fn check(&self, voters: usize) {
        let ready = "kubectl get statefulset etcd --output=jsonpath=({.status.readyReplicas})";
        wait_for(&format!("({voters})"), || self.attempt(ready));
        let settled = format!("voters: {voters}, wanted: {voters}");
        wait_for(&settled, || self.attempt(&etcdctl("autopilot status")));
        for pod in 0..voters {
            let host = format!("etcd-{pod}.etcd-peers");
            let keys = self.retry(&etcdctl_at(&host, "get key- --prefix --keys-only"));
            let keys = keys.lines().filter(|line| line.starts_with("key-"));
            assert_eq!(Vec::from_iter(keys), self.written, "{host}");
        }
    }
}

impl Drop for ChartCluster {
    fn drop(&mut self) {
        let logs = "kubectl logs --selector=app.kubernetes.io/name=etcdd --prefix --tail=25";
        for line in ["kubectl get pods,pvc", logs].iter().filter(|_| thread::panicking()) {
            eprintln!("{}", self.attempt(line).unwrap_or_else(|error| error));
        }
        // Killed pods would leave their cgroups behind.
        if let Err(error) = self.attempt("kubectl delete statefulsets,jobs,pods --all") {
            eprintln!("{error}");
        }
    }
}

fn wait_for(text: &str, print: impl Fn() -> Result<String, String>) {
    eventually(STEP_TIMEOUT, text, || {
        print().and_then(|printed| printed.contains(text).then_some(()).ok_or(printed))
    });
}

/// Writes the chart of a commit to an archive.
fn export_chart(commit: &str, archive: &Path) {
    let mut git = Command::new("git");
    git.args(["-C", CHART, "archive", "--prefix=etcdd/", commit, "--output"]);
    integration::succeed(git.arg(archive));
}

fn upgrade(values: &str) -> String {
    format!("helm upgrade etcd {CHART} --reuse-values --set={values}")
}

fn etcdctl(arguments: &str) -> String {
    etcdctl_at("etcd", arguments)
}

fn etcdctl_at(host: &str, arguments: &str) -> String {
    format!(
        "{} {arguments} --endpoints=https://{host}.default.svc.cluster.local:2379 \
         --cacert=/run/ca.crt --cert=/run/root.crt --key=/run/root.key",
        Server::under_test().sibling("etcdctl").display()
    )
}
