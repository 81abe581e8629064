//! A fake kubelet with just what kubeadm needs: it runs static pods, checks their probes, and
//! publishes them in the API as mirror pods.

use std::collections::BTreeMap;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::thread;

use integration::{Process, Server, Tools, eventually};
use rustix::process::Signal;
use serde_json::{Value, json};

use crate::node::{Node, STEP_TIMEOUT};

pub(crate) const ETCD: &str = "etcd";
pub(crate) const API_SERVER: &str = "kube-apiserver";

/// Images from this repository stand for the server under test. All other etcd images stand for
/// etcd 3.6.
pub(crate) const REPOSITORY: &str = "localhost/etcdd";

/// The annotation by which kubeadm detects that the kubelet has replaced a pod.
const HASH_ANNOTATION: &str = "kubernetes.io/config.hash";

/// How many lines of each pod a failing test prints.
const TAIL_LINES: usize = 15;

pub(crate) struct Kubelet {
    /// Declared before the node, so that the pods are dropped first.
    pods: BTreeMap<&'static str, Process>,
    pub(crate) node: Node,
}

/// Returns the path of a component's static pod manifest.
pub(crate) fn manifest(component: &str) -> String {
    format!("/etc/kubernetes/manifests/{component}.yaml")
}

impl Kubelet {
    pub(crate) fn new(node: Node) -> Self {
        Self { pods: BTreeMap::new(), node }
    }

    /// Starts the command of a manifest. Each writable volume is a mount point, as in a container.
    pub(crate) fn start(&mut self, component: &'static str) {
        let container = self.container(component);
        let image = container["image"].as_str().expect("a container has an image");
        let binary = match component {
            ETCD if image.starts_with(&format!("{REPOSITORY}/etcd:")) => {
                Server::under_test().path.clone()
            }
            ETCD => Tools::installed().etcd("3.6"),
            _ => component.into(),
        };
        let mut script = String::new();
        for volume in list(&container["volumeMounts"]).filter(|mount| mount["readOnly"] != true) {
            let path = &volume["mountPath"];
            script += &format!("mkdir -p {path}; mount --bind {path} {path}; ");
        }
        script += "exec \"$0\" \"$@\"";
        let mut command = list(&container["command"]).filter_map(Value::as_str);
        assert_eq!(command.next(), Some(component), "the image must have a program of this name");
        let binary = binary.to_str().expect("the path is UTF-8");
        let words = ["unshare", "--mount", "sh", "-ec", &script, binary];
        self.spawn(component, words.into_iter().chain(command));
    }

    /// Replaces a text in a component's manifest.
    pub(crate) fn edit_manifest(&self, component: &str, old: &str, new: &str) {
        let text = self.node.read(&manifest(component));
        assert!(text.contains(old), "{text}");
        self.node.write(&manifest(component), text.replace(old, new));
    }

    /// Starts a command as a pod, without a manifest.
    pub(crate) fn spawn<'a>(
        &mut self,
        component: &'static str,
        words: impl IntoIterator<Item = &'a str>,
    ) {
        let pod = self.node.spawn(words);
        assert!(self.pods.insert(component, pod).is_none(), "{component} was running");
    }

    /// Waits until all three probes of a manifest succeed.
    pub(crate) fn wait_until_ready(&mut self, component: &str) {
        let container = self.container(component);
        let port = &container["ports"][0]["containerPort"];
        for probe in ["startupProbe", "livenessProbe", "readinessProbe"] {
            let get = &container[probe]["httpGet"];
            let [scheme, host, path] = ["scheme", "host", "path"]
                .map(|field| get[field].as_str().expect("the probe is an HTTP request"));
            let curl = format!("curl -sSk --fail --max-time 15 {scheme}://{host}:{port}{path}");
            eventually(STEP_TIMEOUT, &format!("{probe} of {component}"), || {
                assert!(!self.pod(component).has_exited(), "{component} has ended");
                self.node.attempt(&curl)
            });
        }
    }

    pub(crate) fn pod(&mut self, component: &str) -> &mut Process {
        self.pods.get_mut(component).expect("the pod was started")
    }

    /// Sends a signal to a pod, and waits until it has exited.
    pub(crate) fn stop(&mut self, component: &str, signal: Signal) {
        if !self.pod(component).has_exited() {
            self.pod(component).signal(signal);
        }
        self.pod(component).wait(STEP_TIMEOUT).expect("the pod ends");
        self.pods.remove(component);
    }

    /// Creates the Node object and the mirror pods, through the API server of `first`. Only the
    /// etcd and API server pods have a real process.
    pub(crate) fn register(&self, first: &Node) {
        let name = &self.node.name;
        let create = |object: Value| {
            first.write("/run/object.json", object.to_string());
            first.run(&first.kubectl("create --filename=/run/object.json"));
        };
        let annotations = json!({ "kubeadm.alpha.kubernetes.io/cri-socket": "unix:///run/none" });
        let metadata = json!({ "name": name, "annotations": annotations });
        create(json!({ "apiVersion": "v1", "kind": "Node", "metadata": metadata }));
        for component in [ETCD, API_SERVER, "kube-controller-manager", "kube-scheduler"] {
            let mut pod = self.pod_object(component);
            pod["metadata"]["name"] = format!("{component}-{name}").into();
            pod["metadata"]["annotations"]["kubernetes.io/config.mirror"] = "mirror".into();
            pod["spec"]["nodeName"] = name.as_str().into();
            create(pod);
            first.run(&first.kubectl(&format!(
                "--namespace=kube-system patch pod {component}-{name} --subresource=status \
                 --patch={{\"status\":{{\"phase\":\"Running\"}}}}"
            )));
        }
    }

    /// Updates the mirror pod's hash annotation, to signal that the current manifest is running.
    pub(crate) fn update_mirror_pod(&self, component: &str) {
        let annotate = self.node.kubectl(&format!(
            "--namespace=kube-system annotate --overwrite pod {component}-{} {}",
            self.node.name,
            self.annotation(component)
        ));
        eventually(STEP_TIMEOUT, "the mirror pod's update", || self.node.attempt(&annotate));
    }

    fn annotation(&self, component: &str) -> String {
        let mut hasher = DefaultHasher::new();
        self.node.read(&manifest(component)).hash(&mut hasher);
        format!("{HASH_ANNOTATION}={:x}", hasher.finish())
    }

    /// Returns a manifest as JSON, with its hash annotation. `kubectl` converts it without a
    /// server.
    fn pod_object(&self, component: &str) -> Value {
        let file = manifest(component);
        let annotation = self.annotation(component);
        let convert = format!("annotate --local --output=json --filename={file} {annotation}");
        let text = self.node.run(&self.node.kubectl(&convert));
        serde_json::from_str(&text).unwrap_or_else(|error| panic!("{error}: {text}"))
    }

    fn container(&self, component: &str) -> Value {
        self.pod_object(component)["spec"]["containers"][0].take()
    }
}

impl Drop for Kubelet {
    fn drop(&mut self) {
        for (component, pod) in self.pods.iter().filter(|_| thread::panicking()) {
            eprintln!("── {component} on {} ──\n{}", self.node.name, pod.tail(TAIL_LINES));
        }
    }
}

fn list(value: &Value) -> impl Iterator<Item = &Value> {
    value.as_array().expect("the field is a list").iter()
}
