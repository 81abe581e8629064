//! Installations without Helm's own order of objects and hooks.

use std::fs;

use super::{CHART, MEMBERS, Site, render, wait_for};

/// The Secrets that cert-manager would create for `values-secure.yaml`, and their files.
const ISSUED: [(&str, &str); 3] = [("client", "root"), ("peer", "peer"), ("server", "server")];

/// Argo CD runs the hooks of both an installation and an upgrade at each sync.
#[test]
fn a_first_sync_passes_in_the_order_of_argo_cd() {
    let site = Site::start();
    let without_guard = format!("hook.guardQuorum=false --values={CHART}/values-secure.yaml");
    for values in examples().into_iter().chain([without_guard]) {
        let objects = objects(&values);
        let hooks = |phase: &str| {
            let events = ["install", "upgrade"].map(|event| format!("{phase}-{event}"));
            let (jobs, others): (Vec<_>, Vec<_>) = (objects.iter())
                .filter(|it| {
                    hook_of(it).is_some_and(|hook| events.iter().any(|it| hook.contains(it)))
                })
                .partition(|it| it.contains("\nkind: Job"));
            apply(&site, others);
            apply(&site, jobs);
            wait_for_jobs(&site);
        };
        hooks("pre");
        apply(&site, objects.iter().filter(|it| hook_of(it).is_none()));
        issue_secrets(&site);
        wait_for_pods(&site);
        hooks("post");
        check_and_remove(&site);
    }
}

#[test]
fn kubectl_applies_the_hooks_together_with_the_other_objects() {
    let site = Site::start();
    for values in examples() {
        apply(&site, &objects(&values));
        // The first hook must not pause updates, because the second one may have ended.
        site.run("kubectl wait job/etcd-members --for=condition=Complete --timeout=3m");
        issue_secrets(&site);
        wait_for_jobs(&site);
        wait_for_pods(&site);
        apply(&site, &objects(&format!("podAnnotations.changed=yes,{values}")));
        let changed = format!("kubectl get pods {MEMBERS} --output=jsonpath={{..changed}}");
        wait_for("yes yes yes", || site.attempt(&changed));
        check_and_remove(&site);
    }
}

/// The arguments of [`render`] for each values file of the chart.
fn examples() -> Vec<String> {
    let names = fs::read_dir(CHART).expect("it exists").flatten().map(|it| it.file_name());
    let names = names.map(|name| name.display().to_string());
    let files = names.filter(|name| name.starts_with("values") && name.ends_with(".yaml"));
    files.map(|name| format!("replicas=3 --values={CHART}/{name}")).collect()
}

/// The node has no cert-manager.
fn objects(values: &str) -> Vec<String> {
    let text = render(&format!("resources.requests.memory=128Mi,{values}")).expect("it is valid");
    let objects = text.split("\n---").filter(|it| !it.contains("apiVersion: cert-manager.io"));
    objects.map(str::to_owned).collect()
}

fn hook_of(object: &str) -> Option<&str> {
    object.lines().find_map(|line| line.trim().strip_prefix("helm.sh/hook: "))
}

fn apply<'a>(site: &Site, objects: impl IntoIterator<Item = &'a String>) {
    let text = Vec::from_iter(objects.into_iter().cloned()).join("\n---");
    if !text.is_empty() {
        site.node.write("/run/objects.yaml", text);
        site.run("kubectl apply --filename=/run/objects.yaml");
    }
}

fn issue_secrets(site: &Site) {
    site.run("kubectl create secret generic etcd-root --from-literal=password=secret");
    for (name, file) in ISSUED {
        let files = format!("/run/ca.crt,tls.crt=/run/{file}.crt,tls.key=/run/{file}.key");
        site.run(&format!("kubectl create secret generic etcd-{name}-tls --from-file={files}"));
    }
}

fn wait_for_jobs(site: &Site) {
    let jobs = site.run("kubectl get jobs --output=name");
    for job in jobs.lines().filter(|line| line.starts_with("job")) {
        site.run(&format!("kubectl wait {job} --for=condition=Complete --timeout=3m"));
    }
}

fn wait_for_pods(site: &Site) {
    let ready = "kubectl get statefulset etcd --output=jsonpath=({.status.readyReplicas})";
    wait_for("(3)", || site.attempt(ready));
}

fn check_and_remove(site: &Site) {
    let set = site.run("kubectl get statefulset etcd --output=yaml");
    assert!(!set.contains("etcdd/paused") && !set.contains("OnDelete"), "{set}");
    let kinds = "statefulsets,jobs,pods,pvc,services,pdb,networkpolicies";
    site.run(&format!("kubectl delete {kinds} --selector=app.kubernetes.io/instance=etcd"));
    site.run("kubectl delete secrets etcd-root etcd-client-tls etcd-peer-tls etcd-server-tls");
}
