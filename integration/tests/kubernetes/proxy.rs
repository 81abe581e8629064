//! Tests a Kubernetes API server whose only etcd endpoint is etcdd's gRPC proxy.
//!
//! For a consistent list, the API server reads the cluster's revision, and sends progress requests
//! until its watch cache has reached that revision. If a progress response overtakes events, the
//! list lacks objects. If no response arrives within three seconds, the API server falls back to
//! reading the list from the cluster, which only its metrics reveal.

use integration::{Server, eventually};
use serde_json::{Value, json};
use tls::authority::{Authority, Subject};

use crate::kubelet::{API_SERVER, ETCD, Kubelet};
use crate::node::{Node, STEP_TIMEOUT, wait_for_output};
use crate::steps::{ControlPlane, PKI};

const PROXY: &str = "grpc-proxy";
const PROXY_ADDRESS: &str = "127.0.0.1:23790";
const MEMBER_URL: &str = "https://127.0.0.1:2379";

/// Creating this many objects takes long enough for several lists.
const OBJECTS: usize = 300;

/// The API server writes a few ConfigMaps of its own after startup. Each of their events can bring
/// the cache up to date once, so a single list would prove too little.
const IDLE_LISTS: usize = 5;

#[test]
fn an_api_server_behind_the_proxy_lists_consistently_from_its_watch_cache() {
    let mut plane = ControlPlane::prepare(1);
    // The periodic progress notifications that kubeadm configures would hide progress requests that
    // get no response.
    plane.edit_manifests(ETCD, "progress-notify-interval=5s", "progress-notify-interval=1h");
    let servers = format!("--etcd-servers=https://{PROXY_ADDRESS}");
    plane.edit_manifests(API_SERVER, &format!("--etcd-servers={MEMBER_URL}"), &servers);
    start(plane.first());
    plane.write_and_watch(0, 0);
    list_during_writes(&plane);
    for _ in 0..IDLE_LISTS {
        // A slow machine can exceed the three seconds, so the attempt is retried.
        eventually(STEP_TIMEOUT, "a list from the watch cache", || list_without_events(&plane));
    }
}

/// Starts the member, the proxy and the API server. The proxy serves with the member's certificate.
fn start(kubelet: &mut Kubelet) {
    // Each of kubeadm's certificates has a common name, and the proxy refuses to present such a
    // certificate to a member. So the member also trusts a second CA, which signs one without it.
    let node = &kubelet.node;
    let proxy_ca = Authority::new("proxy-ca");
    let ca = format!("{PKI}/ca.crt");
    node.write(&ca, format!("{}{}", node.read(&ca), proxy_ca.certificate()));
    proxy_ca.certify(Subject::here("")).write(&node.path(PKI), "proxy");
    kubelet.start(ETCD);
    kubelet.wait_until_ready(ETCD);

    let command = format!(
        "{} grpc-proxy start --listen-addr={PROXY_ADDRESS} --endpoints={MEMBER_URL} \
         --trusted-ca-file={ca} --cert-file={PKI}/server.crt --key-file={PKI}/server.key \
         --cacert={ca} --cert={PKI}/proxy.pem --key={PKI}/proxy-key.pem",
        Server::under_test().path.display()
    );
    kubelet.spawn(PROXY, command.split_whitespace());
    kubelet.pod(PROXY).wait_for_line("started gRPC proxy", STEP_TIMEOUT).expect("the proxy starts");
    kubelet.start(API_SERVER);
    kubelet.wait_until_ready(API_SERVER);
}

/// Repeatedly lists the ConfigMaps while events for them are in flight.
fn list_during_writes(plane: &ControlPlane) {
    let node = plane.node(0);
    let object = |number: usize| {
        let metadata = json!({ "name": format!("object-{number}") });
        json!({ "apiVersion": "v1", "kind": "ConfigMap", "metadata": metadata })
    };
    let items: Vec<Value> = (0..OBJECTS).map(object).collect();
    let objects = json!({ "apiVersion": "v1", "kind": "List", "items": items });
    node.write("/run/objects.json", objects.to_string());
    let create = node.kubectl("create --validate=false --filename=/run/objects.json");
    let mut writer = node.spawn(create.split_whitespace());
    eventually(STEP_TIMEOUT, "the end of the writes", || {
        check_list(plane);
        writer.has_exited().then_some(()).ok_or("kubectl still runs")
    });
    wait_for_output(writer).expect("kubectl creates the objects");
}

/// Lists the ConfigMaps while none of them changes. Fails unless the watch cache has served the
/// list.
fn list_without_events(plane: &ControlPlane) -> Result<(), &'static str> {
    let before = lists_from_cache(plane.node(0));
    check_list(plane);
    let is_cached = lists_from_cache(plane.node(0)) > before;
    is_cached.then_some(()).ok_or("the API server has not used its watch cache")
}

/// Checks that a list is up to date, and has as many ConfigMaps as the member at its revision.
fn check_list(plane: &ControlPlane) {
    // This write causes no event for the cache. Only a later event or a progress response can
    // advance the cache past its revision.
    let written = plane.etcdctl_json("put /unwatched value")["header"]["revision"].as_u64();
    let written = written.expect("a header has a revision");
    let node = plane.node(0);
    let get = node.kubectl("get --raw=/api/v1/namespaces/default/configmaps");
    let text = eventually(STEP_TIMEOUT, &get, || node.attempt(&get));
    let list: Value = serde_json::from_str(&text).unwrap_or_else(|error| panic!("{error}: {text}"));
    let revision = list["metadata"]["resourceVersion"].as_str().expect("a list has a version");
    let revision: u64 = revision.parse().expect("the version is a revision");
    assert!(revision >= written, "the list at {revision} is older than the write at {written}");
    let stored = plane.etcdctl_json(&format!(
        "get /registry/configmaps/default/ --prefix --keys-only --rev={revision}"
    ));
    let listed = list["items"].as_array().expect("a list has items").len();
    assert_eq!(stored["count"], listed, "the config maps at revision {revision}");
}

/// Returns the number of consistent ConfigMap lists that the watch cache has served.
fn lists_from_cache(node: &Node) -> u64 {
    const SERIES: [&str; 4] = [
        "apiserver_watch_cache_consistent_read_total{",
        "configmaps\"",
        "fallback=\"false\"",
        "success=\"true\"",
    ];
    let metrics = node.run(&node.kubectl("get --raw=/metrics"));
    let line = metrics.lines().find(|line| SERIES.iter().all(|text| line.contains(text)));
    let sample = line.and_then(|line| line.rsplit_once(' '));
    sample.map_or(0, |(_, count)| count.parse().expect("the counter is an integer"))
}
