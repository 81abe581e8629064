//! Generates the values for the large-scale Kubernetes scenarios: real pods as kube-apiserver
//! stores them, or random bytes.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use clap::ValueEnum;
use fastrand::Rng;
use prost::Message;
use proto::etcdserverpb::{RangeRequest, RangeResponse};
use serde_json::{Value, json};

use crate::apiserver::ApiEndpoint;
use crate::contender::Contender;
use crate::mtls::{MtlsCluster, bench_error};
use crate::request::RANGE;
use crate::watch::prefix_end;
use crate::wire::BenchError;

/// The number of distinct values. No server compresses across this many values, so they can be
/// reused.
const SAMPLES: usize = 256;

const PODS_PATH: &str = "/api/v1/namespaces/default/pods";
pub(super) const PODS_PREFIX: &str = "/registry/pods/";

/// The number of environment variables per container. They bring a stored pod to about 10 kB.
const ENV_VARS: usize = 18;

#[derive(Clone, Copy, Debug, PartialEq, ValueEnum)]
pub(super) enum ValueKind {
    /// Running pods, as a real kube-apiserver stores them.
    Pods,
    /// Random bytes, as with encryption at rest.
    Incompressible,
}

#[derive(Clone)]
pub(super) struct Values(Arc<[Bytes]>);

impl Values {
    pub(super) fn random(bytes: usize) -> Self {
        let mut rng = Rng::with_seed(1);
        Self((0..SAMPLES).map(|_| (0..bytes).map(|_| rng.u8(..)).collect()).collect())
    }

    /// Creates pods through a real kube-apiserver, and reads back the values that it has stored.
    pub(super) fn from_api_server(contender: &Contender) -> Result<Self, BenchError> {
        let store = MtlsCluster::start(contender)?;
        let flags = ["--disable-admission-plugins=ServiceAccount"];
        let (_process, api) = ApiEndpoint::start(&store, &flags);
        let mut client = api.connect()?;
        let mut rng = Rng::with_seed(1);
        for _ in 0..SAMPLES {
            let name = format!("checkout-{}-{}", hex(&mut rng, 10), hex(&mut rng, 5));
            let path = format!("{PODS_PATH}?fieldManager=kube-controller-manager");
            let created = client.send("POST", &path, pod(&name, &mut rng).to_string())?;
            let mut pod: Value = serde_json::from_slice(&created).map_err(bench_error)?;
            pod["status"] = status(&pod, &mut rng);
            let path = format!("{PODS_PATH}/{name}/status?fieldManager=kubelet");
            client.send("PUT", &path, pod.to_string())?;
        }
        let key = PODS_PREFIX.into();
        let range_end = prefix_end(PODS_PREFIX).into();
        let request = RangeRequest { key, range_end, ..RangeRequest::default() };
        let response = store.cluster.client().send(RANGE, &request.encode_to_vec())?;
        let stored = RangeResponse::decode(&response[..]).map_err(bench_error)?.kvs;
        Ok(Self(stored.into_iter().map(|pod| pod.value).collect()))
    }

    pub(super) fn mean_bytes(&self) -> usize {
        self.0.iter().map(Bytes::len).sum::<usize>() / self.0.len()
    }

    /// Returns one of the values, with the scheduled time of its write appended.
    pub(super) fn with_timestamp(&self, number: usize, due: Duration) -> Bytes {
        let stamp = (due.as_micros() as u64).to_le_bytes();
        [&self.0[number % self.0.len()][..], &stamp].concat().into()
    }
}

/// Extracts the time that [`Values::with_timestamp`] has appended.
pub(super) fn timestamp_of(value: &[u8]) -> Option<Duration> {
    Some(Duration::from_micros(u64::from_le_bytes(*value.last_chunk()?)))
}

/// Builds a pod that belongs to a Deployment, and has a sidecar.
fn pod(name: &str, rng: &mut Rng) -> Value {
    json!({
        "metadata": {
            "name": name,
            "labels": { "app.kubernetes.io/name": "checkout", "pod-template-hash": hex(rng, 10) },
            "annotations": { "checksum/config": hex(rng, 64), "prometheus.io/scrape": "true" },
            "ownerReferences": [{
                "apiVersion": "apps/v1", "kind": "ReplicaSet", "name": "checkout",
                "uid": hex(rng, 32), "controller": true,
            }],
        },
        "spec": {
            "nodeName": format!("node-{}", rng.u32(..5_000)),
            "containers": [container("server", 8080, rng), container("proxy", 15_001, rng)],
            "volumes": [{ "name": "config", "configMap": { "name": hex(rng, 12) } }],
        },
    })
}

fn container(name: &str, port: u16, rng: &mut Rng) -> Value {
    let env_var = |_| {
        let service = hex(rng, 8);
        let url = format!("https://{service}.{}.svc.cluster.local", hex(rng, 6));
        json!({ "name": format!("SERVICE_{}_URL", service.to_uppercase()), "value": url })
    };
    let env: Vec<Value> = (0..ENV_VARS).map(env_var).collect();
    let probe = |path: &str| json!({ "httpGet": { "path": path, "port": port } });
    json!({
        "name": name,
        "image": format!("shop/{name}@sha256:{}", hex(rng, 64)),
        "env": env,
        "ports": [{ "name": name, "containerPort": port }],
        "resources": { "requests": { "cpu": "250m" }, "limits": { "memory": "512Mi" } },
        "livenessProbe": probe("/livez"),
        "readinessProbe": probe("/readyz"),
        "volumeMounts": [{ "name": "config", "mountPath": "/etc/config", "readOnly": true }],
    })
}

/// Builds the status that a kubelet would report for a running pod.
fn status(pod: &Value, rng: &mut Rng) -> Value {
    let time = &pod["metadata"]["creationTimestamp"];
    let conditions = ["Initialized", "Ready", "ContainersReady", "PodScheduled"]
        .map(|kind| json!({ "type": kind, "status": "True", "lastTransitionTime": time }));
    let containers = [0, 1].map(|position| {
        let spec = &pod["spec"]["containers"][position];
        json!({
            "name": spec["name"], "image": spec["image"], "imageID": spec["image"],
            "containerID": format!("containerd://{}", hex(rng, 64)), "ready": true,
            "restartCount": 0, "state": { "running": { "startedAt": time } },
        })
    });
    json!({
        "phase": "Running", "qosClass": pod["status"]["qosClass"], "startTime": time,
        "podIP": format!("10.1.{}.{}", rng.u8(..), rng.u8(1..255)),
        "conditions": conditions, "containerStatuses": containers,
    })
}

fn hex(rng: &mut Rng, digits: usize) -> String {
    (0..digits).map(|_| rng.digit(16)).collect()
}
