//! Installs the chart as Argo CD and `kubectl apply` do, without Helm's own ordering of objects and
//! hooks.

use std::fs;

use super::rendering::render;
use super::{CHART, ChartCluster, MEMBERS, wait_for};

/// The Secrets that cert-manager would create for `values-secure.yaml`, and their files.
const ISSUED: [(&str, &str); 3] = [("client", "root"), ("peer", "peer"), ("server", "server")];

/// Argo CD runs both the install hooks and the upgrade hooks on each sync.
#[test]
fn a_first_sync_passes_in_the_order_of_argo_cd() {
    let cluster = ChartCluster::start();
    let without_guard = format!("hook.guardQuorum=false --values={CHART}/values-secure.yaml");
    for values in examples().into_iter().chain([without_guard]) {
        let objects = objects(&values);
        run_hooks(&cluster, &objects, "pre");
        apply_others(&cluster, &objects);
        issue_secrets(&cluster);
        wait_for_pods(&cluster, 3);
        run_hooks(&cluster, &objects, "post");
        check_and_remove(&cluster);
    }
}

/// A sync can change the pod template without changing any Helm value, as an overlay or a drift
/// correction does.
#[test]
fn each_sync_pauses_updates_and_adopts_old_volumes() {
    let cluster = ChartCluster::start();
    let sync = |replicas: usize| {
        let objects = objects(&format!("replicas={replicas}"));
        run_hooks(&cluster, &objects, "pre");
        let statefulset = cluster.run("kubectl get statefulsets --output=yaml");
        apply_others(&cluster, &objects);
        wait_for_pods(&cluster, replicas);
        run_hooks(&cluster, &objects, "post");
        statefulset.contains("etcdd/paused")
    };
    assert!(!sync(5));
    cluster.run("kubectl delete statefulset etcd --cascade=foreground");
    assert!(!sync(3));
    let status = cluster.run("kubectl exec etcd-0 -- etcdctl autopilot status");
    assert!(status.contains("voters: 3, wanted: 3"), "{status}");
    assert!(sync(3));
    let service = cluster.run("kubectl get service etcd-peers --output=jsonpath={..ports}");
    assert!(service.contains("founded"), "{service}");

    let with_tls = objects("tls.peerSecret=peer");
    cluster.run("kubectl delete job etcd-members");
    apply(&cluster, with_tls.iter().filter(|it| hook_of(it).is_some_and(|it| it.contains("pre-"))));
    wait_for("the founders must stay", || cluster.attempt("kubectl logs job/etcd-members"));
}

#[test]
fn kubectl_applies_the_hooks_together_with_the_other_objects() {
    let cluster = ChartCluster::start();
    for values in examples() {
        apply(&cluster, &objects(&values));
        // The pre hook must not pause updates, because the post hook may already have finished.
        cluster.run("kubectl wait job/etcd-members --for=condition=Complete --timeout=3m");
        issue_secrets(&cluster);
        wait_for_jobs(&cluster);
        wait_for_pods(&cluster, 3);
        apply(&cluster, &objects(&format!("podAnnotations.changed=yes,{values}")));
        let changed = format!("kubectl get pods {MEMBERS} --output=jsonpath={{..changed}}");
        wait_for("yes yes yes", || cluster.attempt(&changed));
        check_and_remove(&cluster);
    }
}

/// Returns the arguments of [`render`] for each values file of the chart.
fn examples() -> Vec<String> {
    let names = fs::read_dir(CHART).expect("it exists").flatten().map(|it| it.file_name());
    let names = names.map(|name| name.display().to_string());
    let files = names.filter(|name| name.starts_with("values") && name.ends_with(".yaml"));
    files.map(|name| format!("replicas=3 --values={CHART}/{name}")).collect()
}

/// Renders the chart's objects, except those for cert-manager, which the node does not have.
fn objects(values: &str) -> Vec<String> {
    let text = render(&format!("resources.requests.memory=128Mi,{values}")).expect("it is valid");
    let objects = text.split("\n---").filter(|it| !it.contains("apiVersion: cert-manager.io"));
    objects.map(str::to_owned).collect()
}

fn hook_of(object: &str) -> Option<&str> {
    object.lines().find_map(|line| line.trim().strip_prefix("helm.sh/hook: "))
}

/// Replaces the hooks of a phase, and waits for them. The jobs of the other phase stay.
fn run_hooks(cluster: &ChartCluster, objects: &[String], phase: &str) {
    let events = ["install", "upgrade"].map(|event| format!("{phase}-{event}"));
    let is_due = |hook: &str| events.iter().any(|event| hook.contains(event));
    let due = objects.iter().filter(|it| hook_of(it).is_some_and(is_due));
    let (jobs, others): (Vec<_>, Vec<_>) = due.partition(|it| it.contains("\nkind: Job"));
    apply(cluster, others);
    for job in jobs {
        cluster.node.write("/run/job.yaml", job);
        cluster.run("kubectl replace --force --filename=/run/job.yaml");
    }
    wait_for_jobs(cluster);
}

fn apply_others(cluster: &ChartCluster, objects: &[String]) {
    apply(cluster, objects.iter().filter(|it| hook_of(it).is_none()));
}

fn apply<'a>(cluster: &ChartCluster, objects: impl IntoIterator<Item = &'a String>) {
    let text = Vec::from_iter(objects.into_iter().cloned()).join("\n---");
    if !text.is_empty() {
        cluster.node.write("/run/objects.yaml", text);
        cluster.run("kubectl apply --filename=/run/objects.yaml");
    }
}

fn issue_secrets(cluster: &ChartCluster) {
    cluster.run("kubectl create secret generic etcd-root --from-literal=password=secret");
    for (name, file) in ISSUED {
        let files = format!("/run/ca.crt,tls.crt=/run/{file}.crt,tls.key=/run/{file}.key");
        cluster.run(&format!("kubectl create secret generic etcd-{name}-tls --from-file={files}"));
    }
}

fn wait_for_jobs(cluster: &ChartCluster) {
    let jobs = cluster.run("kubectl get jobs --output=name");
    for job in jobs.lines().filter(|line| line.starts_with("job")) {
        cluster.run(&format!("kubectl wait {job} --for=condition=Complete --timeout=3m"));
    }
}

fn wait_for_pods(cluster: &ChartCluster, count: usize) {
    let ready = "kubectl get statefulset etcd --output=jsonpath=({.status.readyReplicas})";
    wait_for(&format!("({count})"), || cluster.attempt(ready));
}

fn check_and_remove(cluster: &ChartCluster) {
    let statefulset = cluster.run("kubectl get statefulset etcd --output=yaml");
    assert!(
        !statefulset.contains("etcdd/paused") && !statefulset.contains("OnDelete"),
        "{statefulset}"
    );
    let kinds = "statefulsets,jobs,pods,pvc,services,pdb,networkpolicies";
    cluster.run(&format!("kubectl delete {kinds} --selector=app.kubernetes.io/instance=etcd"));
    cluster.run("kubectl delete secrets etcd-root etcd-client-tls etcd-peer-tls etcd-server-tls");
}
