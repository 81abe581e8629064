//! Tests what the chart renders without a cluster, as with `helm template` and Argo CD.

use std::process::Command;

use integration::{Process, Tools};
use tempfile::TempDir;

use super::{CHART, export_chart};
use crate::node::wait_for_output;

/// Renders the chart with these values, which further arguments may follow. It may be open.
pub(super) fn render(values: &str) -> Result<String, String> {
    render_chart(CHART, &format!("insecure=true,{values}"))
}

fn render_chart(chart: &str, values: &str) -> Result<String, String> {
    let mut helm = Command::new(Tools::installed().kubernetes().join("helm"));
    wait_for_output(Process::spawn(
        helm.args(["template", "etcd", chart, "--set"]).args(values.split(' ')),
        None,
    ))
}

#[test]
fn a_new_release_needs_peer_tls_and_client_authentication_or_insecure() {
    for open in [
        "replicas=3",
        "tls.peerSecret=peer",
        "auth.rootPasswordSecret=root",
        "tls.serverSecret=server,tls.clientSecret=root",
        "tls.certManager.enabled=true,tls.certManager.peers=false",
        "tls.certManager.enabled=true,tls.clientCertAuth=false",
    ] {
        let error = render_chart(CHART, &format!("{open} --namespace=shop")).expect_err(open);
        for flag in ["--values packaging/helm/etcdd/values-secure.yaml", "--set insecure=true"] {
            let command = format!("helm install etcd packaging/helm/etcdd --namespace shop {flag}");
            assert!(error.contains(&command), "{error}");
        }
        render(open).expect(open);
        render_chart(CHART, &format!("{open} --is-upgrade")).expect(open);
    }
    for closed in [
        "tls.certManager.enabled=true",
        "tls.peerSecret=peer,tls.serverSecret=server,tls.clientSecret=root",
        "tls.certManager.enabled=true,tls.clientCertAuth=false,auth.rootPasswordSecret=root",
    ] {
        render_chart(CHART, closed).expect(closed);
    }
}

#[test]
fn a_trusted_issuer_needs_a_trust_bundle_unless_it_is_a_root() {
    let issuer = "tls.certManager.enabled=true,tls.certManager.issuerRef.name=company";
    for values in ["replicas=3", "tls.peerSecret=own", "tls.clientCertAuth=false"] {
        let error = render(&format!("{issuer},{values}")).expect_err(values);
        assert!(error.contains("any CA below its root"), "{error}");
    }
    for values in [
        "tls.trustBundle.configMap=own",
        "tls.certManager.issuerIsRoot=true",
        // The issuer signs only the server certificate, and the members do not trust it.
        "tls.peerSecret=own,tls.clientCertAuth=false",
        "replicas=3 --is-upgrade",
    ] {
        render(&format!("{issuer},{values}")).expect(values);
    }
}

/// Another pod template would restart all members, and Kubernetes rejects another volume template.
#[test]
fn the_statefulset_has_the_spec_of_the_last_release() {
    let directory = TempDir::new().expect("a temporary directory");
    let old_chart = directory.path().join("old.tgz");
    export_chart(integration::PREVIOUS_RELEASE, &old_chart);
    let spec = |objects: Result<String, String>| {
        let objects = objects.expect("the values are valid");
        let statefulset = objects.split("\n---").find(|it| it.contains("kind: StatefulSet"));
        statefulset.and_then(|it| it.split_once("\nspec:")).expect("it has one").1.to_owned()
    };
    for values in [
        "replicas=3",
        "backup.bucket=s3://backups,backup.encryptTo={age1key},storage.size=20Gi",
        &format!("replicas=5 --values={CHART}/values-secure.yaml"),
    ] {
        let values = format!("image.tag=pinned,{values}");
        let old = render_chart(&old_chart.display().to_string(), &values);
        assert_eq!(spec(render(&values)), spec(old), "{values}");
    }
}

#[test]
fn hardening_and_name_overrides_are_opt_in() {
    let secure = format!("arbitraryUid=true,nameOverride=two --values={CHART}/values-secure.yaml");
    let with = render(&secure).unwrap();
    let without = render("replicas=3").unwrap();
    for text in [
        "kind: NetworkPolicy",
        "secretName: etcd-two-peer-tls",
        "--root-password-file",
        "--client-cert-auth",
        "name: \"two\"",
    ] {
        assert!(with.contains(text) && !without.contains(text), "{text}");
    }
    assert!(!with.contains("runAsUser") && without.contains("runAsUser"));
    let unguarded = render("hook.guardQuorum=false").unwrap();
    assert!(!unguarded.contains("kind: Role") && without.contains("kind: Role"));
}

#[test]
fn the_chart_rejects_values_that_cannot_work() {
    for (values, reason) in [
        ("replicaCount=5", "'replicaCount' not allowed"),
        ("replicas=2", "must be at least founders (3)"),
        ("voters=5", "and voters (5)"),
        ("founders=1", "at least 3 founders"),
        ("backup.restore=true", "need backup.bucket or backup.claim"),
        ("backup.claim=a,backup.bucket=s3://b", "only one of"),
        ("backup.claim=a,backup.encryptTo={AGE-SECRET-KEY-1}", "does not match"),
        ("tls.serverSecret=a", "needs tls.clientSecret"),
        ("tls.serverSecret=a,tls.certManager.enabled=true", "from the same CA"),
        ("flags.force-new-cluster=true", "name one in recoverFrom"),
        ("recoverFrom=etcd-3", "must name a pod"),
        ("tls.trustBundle.configMap=a", "has no effect without"),
    ] {
        let error = render(values).expect_err(values);
        assert!(error.contains(reason), "{error}");
    }
}

#[test]
fn prometheus_objects_are_opt_in() {
    let with = render("monitoring.podMonitor=true,monitoring.rules=true").unwrap();
    let without = render("replicas=1,founders=1").unwrap();
    for text in ["kind: PodMonitor", "alert: etcddBackupOld"] {
        assert!(with.contains(text) && !without.contains(text), "{text}");
    }
}

/// The mixin sums `up{job=~".*etcd.*"}` over `instance`. With a `pod` label, each pod would be a
/// cluster that lacks its quorum when it is down.
#[test]
fn the_pod_monitor_has_the_labels_that_the_alerts_of_etcd_expect() {
    let monitor = |values: &str| {
        let only = "--show-only=templates/monitoring.yaml --namespace=shop";
        render(&format!("monitoring.podMonitor=true,{values} {only}")).expect(values)
    };
    let usual = monitor("replicas=3");
    assert!(usual.contains("{ action: labeldrop, regex: pod }"), "{usual}");
    assert!(usual.contains("[__meta_kubernetes_pod_name], targetLabel: instance"), "{usual}");
    assert!(!usual.contains("targetLabel: job"), "{usual}");
    assert!(monitor("fullnameOverride=store").contains("shop/store-etcdd, targetLabel: job"));
}
