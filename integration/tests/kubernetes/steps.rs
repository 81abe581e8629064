//! A kubeadm control plane, the operations that an administrator performs on it, and the checks
//! that must pass afterwards.

use std::fs;

use integration::{Server, eventually};
use rustix::process::Signal;
use serde_json::{Value, json};
use tempfile::TempDir;

use crate::kubelet::{API_SERVER, ETCD, Kubelet, REPOSITORY, manifest};
use crate::node::{Network, Node, STEP_TIMEOUT, wait_for_output};

/// The directory with kubeadm's certificates for etcd.
pub(crate) const PKI: &str = "/etc/kubernetes/pki/etcd";

pub(crate) const NODES: usize = 3;

/// The tags of two releases of the etcdd image, and the name of an upstream etcd image.
pub(crate) const TAG: &str = "3.7.5-200";
const NEXT_TAG: &str = "3.7.5-999";
pub(crate) const ETCD_IMAGE: &str = "localhost/genuine/etcd:3.6.5-0";

const CONFIG: &str = "/etc/kubeadm.yaml";
const API_VERSION: &str = "kubeadm.k8s.io/v1beta4";

/// The files below `/etc/kubernetes` that an administrator copies to each additional node.
const SHARED_FILES: [&str; 9] = [
    "pki/ca.crt",
    "pki/ca.key",
    "pki/etcd/ca.crt",
    "pki/etcd/ca.key",
    "pki/front-proxy-ca.crt",
    "pki/front-proxy-ca.key",
    "pki/sa.key",
    "pki/sa.pub",
    "super-admin.conf",
];

pub(crate) struct ControlPlane {
    pub(crate) kubelets: Vec<Kubelet>,
    /// The image with which new members start, if it is not the one that kubeadm has written.
    initial_image: Option<&'static str>,
    /// The names of the ConfigMaps that the cluster must have.
    written: Vec<&'static str>,
    _network: Network,
    _directory: TempDir,
}

impl ControlPlane {
    /// Creates the nodes, and lets kubeadm write the certificates and manifests of the first one.
    pub(crate) fn prepare(nodes: usize) -> Self {
        let directory = TempDir::with_prefix("etcdd-kubernetes-").expect("a temporary folder");
        let network = Network::new();
        let nodes = (1..=nodes).map(|number| network.node(number, directory.path()));
        let kubelets = nodes.map(Kubelet::new).collect();
        let plane = Self {
            kubelets,
            initial_image: None,
            written: Vec::new(),
            _network: network,
            _directory: directory,
        };
        plane.configure(TAG);
        let first = plane.node(0);
        let images = first.run(&format!("kubeadm config images list --config={CONFIG}"));
        assert!(
            images.lines().any(|image| image == format!("{REPOSITORY}/etcd:{TAG}")),
            "{images}"
        );
        for phase in ["certs all", "kubeconfig all", "etcd local", "control-plane all"] {
            first.run(&format!("kubeadm init phase {phase} --config={CONFIG}"));
        }
        plane
    }

    /// Creates the nodes, and runs the phases of `kubeadm init` that need no kubelet. Members start
    /// with `initial_image`, if it is set.
    pub(crate) fn init(initial_image: Option<&'static str>) -> Self {
        let mut plane = Self::prepare(NODES);
        plane.initial_image = initial_image;
        plane.set_initial_image(0);
        let first = plane.first();
        for component in [ETCD, API_SERVER] {
            first.start(component);
            first.wait_until_ready(component);
        }
        // An API server is ready shortly before it has created this namespace.
        let namespace = first.node.kubectl("get namespace default");
        eventually(STEP_TIMEOUT, "the default namespace", || first.node.attempt(&namespace));
        first.register(&first.node);
        for phase in ["upload-config all", "bootstrap-token"] {
            first.node.run(&format!("kubeadm init phase {phase} --config={CONFIG}"));
        }
        plane
    }

    /// Lets kubeadm add a node's member as a learner, and promote it.
    pub(crate) fn join(&mut self, position: usize) {
        let first = self.node(0);
        let node = self.node(position);
        for file in SHARED_FILES.map(|file| format!("/etc/kubernetes/{file}")) {
            node.write(&file, first.read(&file));
        }
        let config = json!({
            "apiVersion": API_VERSION,
            "kind": "JoinConfiguration",
            "controlPlane": { "localAPIEndpoint": { "advertiseAddress": node.address } },
            "discovery": { "file": { "kubeConfigPath": "/etc/kubernetes/super-admin.conf" } },
            "nodeRegistration": registration(node),
        });
        node.write(CONFIG, config.to_string());
        node.run(&format!("kubeadm join phase control-plane-prepare all --config={CONFIG}"));
        let joining = node.spawn(["kubeadm", "join", "phase", "etcd-join", "--config", CONFIG]);
        self.wait_for_image(position, TAG);
        self.set_initial_image(position);
        let kubelet = &mut self.kubelets[position];
        kubelet.start(ETCD);
        wait_for_output(joining).expect("kubeadm adds the member");
        kubelet.wait_until_ready(ETCD);
        kubelet.start(API_SERVER);
        kubelet.wait_until_ready(API_SERVER);
        self.kubelets[position].register(self.node(0));
        assert_eq!(self.voters(), position + 1);
    }

    /// Checks that a watch on the API server of node `watcher` sees a write through that of node
    /// `writer`.
    pub(crate) fn write_and_watch(&mut self, writer: usize, watcher: usize) {
        self.write(0, "first");
        let watch = self.node(watcher).kubectl("get configmaps --watch --output=name");
        let watch = self.node(watcher).spawn(watch.split_whitespace());
        watch.wait_for_line("configmap/first", STEP_TIMEOUT).expect("the watch begins");
        self.write(writer, "watched");
        watch.wait_for_line("configmap/watched", STEP_TIMEOUT).expect("the change arrives");
        self.check();
    }

    pub(crate) fn lose_a_member(&mut self) {
        self.kubelets[0].stop(ETCD, Signal::KILL);
        self.write(1, "without-a-member");
        self.kubelets[0].start(ETCD);
        self.kubelets[0].wait_until_ready(ETCD);
        self.check();
    }

    /// Lets `kubeadm upgrade` replace the image on each node. kubeadm first copies the running
    /// member's data directory.
    pub(crate) fn upgrade(&mut self) {
        const UPGRADE: &str =
            "kubeadm upgrade node phase control-plane --kubeconfig=/etc/kubernetes/admin.conf";
        self.upload_config(NEXT_TAG);
        for position in 0..NODES {
            let upgrading = self.node(position).spawn(UPGRADE.split(' '));
            self.wait_for_image(position, NEXT_TAG);
            let kubelet = &mut self.kubelets[position];
            kubelet.stop(ETCD, Signal::TERM);
            kubelet.start(ETCD);
            kubelet.wait_until_ready(ETCD);
            kubelet.update_mirror_pod(ETCD);
            wait_for_output(upgrading).expect("kubeadm upgrades the node");
        }
        self.write(2, "upgraded");
        self.check();
        // kubeadm does not downgrade to a lower tag.
        self.upload_config(TAG);
        self.node(0).run(UPGRADE);
        assert!(self.node(0).read(&manifest(ETCD)).contains(NEXT_TAG));

        let node = self.node(0);
        let copy = node.run("find /etc/kubernetes/tmp -path */kubeadm-backup-etcd-*/etcd -prune");
        let copy = copy.lines().min().expect("kubeadm keeps its copy");
        // A copy of a running member's directory can be inconsistent, and `etcdutl` then refuses
        // it.
        match node.attempt(&etcdutl(&format!("snapshot save --data-dir={copy} /run/copy.db"))) {
            Ok(_) => println!("{}", node.run(&etcdutl("snapshot status /run/copy.db"))),
            Err(refusal) => assert!(refusal.contains(copy), "{refusal}"),
        }
    }

    /// Restores a backup. Objects that were written after it must disappear, and the revision must
    /// not decrease.
    pub(crate) fn restore_a_backup(&mut self) {
        let first = self.node(0);
        first.run(&etcdctl("backup save /var/lib/backups"));
        self.write(0, "in-the-second-backup");
        let first = self.node(0);
        first.run(&etcdctl("backup save /var/lib/backups"));
        first.run(&etcdctl("backup verify /var/lib/backups"));
        first.run(&first.kubectl("create configmap too-late"));
        let revision = self.revision();
        first.run(&etcdctl("backup restore /var/lib/backups /run/backup.db"));
        let file = fs::read(first.path("/run/backup.db")).expect("the file was written");
        let url = |node: &Node| format!("https://{}:2380", node.address);
        let initial_cluster = self.nodes().map(|node| format!("{}={}", node.name, url(node)));
        let initial_cluster = initial_cluster.collect::<Vec<_>>().join(",");
        self.stop_all();
        for node in self.nodes() {
            node.write("/run/backup.db", &file);
            node.run("mv /var/lib/etcd /var/lib/etcd-damaged");
            node.run(&etcdutl(&format!(
                "snapshot restore /run/backup.db --data-dir=/var/lib/etcd --name={} \
                 --initial-advertise-peer-urls={} --initial-cluster={initial_cluster} \
                 --initial-cluster-token=restored --bump-revision=1000000000 --mark-compacted",
                node.name,
                url(node)
            )));
        }
        self.start_all();
        assert!(self.revision() > revision);
        self.check();
    }

    /// Switches back to etcd, which must refuse etcdd's data directory, and serve all data after a
    /// conversion.
    pub(crate) fn return_to_etcd(&mut self) {
        self.stop_all();
        self.edit_manifests(ETCD, &format!("{REPOSITORY}/etcd:{NEXT_TAG}"), ETCD_IMAGE);
        let first = &mut self.kubelets[0];
        first.start(ETCD);
        assert!(!first.pod(ETCD).wait(STEP_TIMEOUT).expect("etcd refuses to start").success());
        first.stop(ETCD, Signal::KILL);
        for node in self.nodes() {
            node.run("mv /var/lib/etcd /var/lib/etcd-etcdd");
            node.run(&etcdutl(
                "convert --to=etcd --data-dir=/var/lib/etcd-etcdd --output-dir=/var/lib/etcd",
            ));
        }
        self.start_all();
        self.write(1, "in-etcd");
        self.check();
    }

    pub(crate) fn move_from_etcd(&mut self) {
        self.stop_all();
        self.edit_manifests(ETCD, ETCD_IMAGE, &format!("{REPOSITORY}/etcd:{NEXT_TAG}"));
        self.start_all();
        self.write(2, "moved");
        self.check();
        for node in self.nodes() {
            let old = node.path("/var/lib/etcd/member/etcd-former");
            assert!(old.exists());
            node.run(&etcdutl("cleanup --data-dir=/var/lib/etcd"));
            assert!(!old.exists());
        }
    }

    /// Lets kubeadm remove a node's member.
    pub(crate) fn reset(&mut self, position: usize) {
        self.node(position).run("kubeadm reset phase remove-etcd-member");
        assert_eq!(self.voters(), NODES - 1);
        self.kubelets.remove(position);
        self.write(0, "with-two-members");
        self.check();
    }

    /// Replaces a text in a component's manifest, on every node.
    pub(crate) fn edit_manifests(&self, component: &str, old: &str, new: &str) {
        self.kubelets.iter().for_each(|kubelet| kubelet.edit_manifest(component, old, new));
    }

    /// Runs `etcdctl` against the first node's member, and returns its JSON output.
    pub(crate) fn etcdctl_json(&self, arguments: &str) -> Value {
        let command = etcdctl(&format!("--write-out=json {arguments}"));
        let text = eventually(STEP_TIMEOUT, arguments, || self.node(0).attempt(&command));
        serde_json::from_str(&text).unwrap_or_else(|error| panic!("{error}: {text}"))
    }

    pub(crate) fn first(&mut self) -> &mut Kubelet {
        &mut self.kubelets[0]
    }

    pub(crate) fn node(&self, position: usize) -> &Node {
        &self.kubelets[position].node
    }

    fn nodes(&self) -> impl Iterator<Item = &Node> {
        self.kubelets.iter().map(|kubelet| &kubelet.node)
    }

    /// Writes the first node's configuration. It names the Kubernetes version, because kubeadm
    /// would otherwise look up the newest one online.
    fn configure(&self, tag: &str) {
        let node = self.node(0);
        let init = json!({
            "apiVersion": API_VERSION,
            "kind": "InitConfiguration",
            "localAPIEndpoint": { "advertiseAddress": node.address },
            "nodeRegistration": registration(node),
        });
        let cluster = json!({
            "apiVersion": API_VERSION,
            "kind": "ClusterConfiguration",
            "kubernetesVersion": node.run("kubeadm version --output=short"),
            "controlPlaneEndpoint": format!("{}:6443", node.address),
            "etcd": { "local": { "imageRepository": REPOSITORY, "imageTag": tag } },
        });
        node.write(CONFIG, format!("---\n{init}\n---\n{cluster}\n"));
    }

    fn set_initial_image(&self, position: usize) {
        if let Some(image) = self.initial_image {
            self.kubelets[position].edit_manifest(ETCD, &format!("{REPOSITORY}/etcd:{TAG}"), image);
        }
    }

    /// Stores another image tag in the cluster's kubeadm configuration.
    fn upload_config(&self, tag: &str) {
        self.configure(tag);
        self.node(0).run(&format!("kubeadm init phase upload-config kubeadm --config={CONFIG}"));
    }

    /// Waits until kubeadm has written the whole manifest of a member with this tag.
    fn wait_for_image(&self, position: usize, tag: &str) {
        let path = self.node(position).path(&manifest(ETCD));
        eventually(STEP_TIMEOUT, "kubeadm's manifest", || match fs::read_to_string(&path) {
            Ok(text) if text.contains(tag) && text.ends_with("status: {}\n") => Ok(()),
            other => Err(format!("{other:?}")),
        });
    }

    fn stop_all(&mut self) {
        // An API server would wait for its clients for up to a minute.
        for (component, signal) in [(API_SERVER, Signal::KILL), (ETCD, Signal::TERM)] {
            self.kubelets.iter_mut().for_each(|kubelet| kubelet.stop(component, signal));
        }
    }

    fn start_all(&mut self) {
        for component in [ETCD, API_SERVER] {
            self.kubelets.iter_mut().for_each(|kubelet| kubelet.start(component));
            self.kubelets.iter_mut().for_each(|kubelet| kubelet.wait_until_ready(component));
        }
    }

    /// Creates a ConfigMap through a node's API server. An attempt can time out during an election,
    /// and still take effect.
    pub(crate) fn write(&mut self, position: usize, name: &'static str) {
        let node = self.node(position);
        let create = node.kubectl(&format!("create configmap {name}"));
        eventually(STEP_TIMEOUT, &create, || match node.attempt(&create) {
            Err(error) if !error.contains("already exists") => Err(error),
            _ => Ok(()),
        });
        self.written.push(name);
        println!("{} has written {name}", self.node(position).name);
    }

    /// Checks that each API server lists exactly the ConfigMaps that were written.
    pub(crate) fn check(&self) {
        let mut written = self.written.clone();
        written.sort_unstable();
        for node in self.nodes() {
            let list = node.kubectl("get configmaps --output=name");
            let listed = eventually(STEP_TIMEOUT, &list, || node.attempt(&list));
            let listed = listed.lines().filter_map(|line| line.strip_prefix("configmap/"));
            assert_eq!(listed.collect::<Vec<_>>(), written, "{}", node.name);
        }
    }

    fn voters(&self) -> usize {
        let members = self.etcdctl_json("member list")["members"].take();
        let members = members.as_array().expect("etcdctl prints a list");
        assert!(members.iter().all(|member| member["isLearner"] != true), "{members:?}");
        members.len()
    }

    fn revision(&self) -> u64 {
        self.etcdctl_json("get absent")["header"]["revision"]
            .as_u64()
            .expect("a header has a revision")
    }
}

/// Returns kubeadm's `nodeRegistration`. The CRI socket does not exist, because no phase that the
/// test runs needs a container runtime.
fn registration(node: &Node) -> Value {
    json!({ "name": node.name, "criSocket": "unix:///run/none" })
}

/// Returns the command line of our `etcdctl` for a node's own member, with kubeadm's certificates.
pub(crate) fn etcdctl(arguments: &str) -> String {
    let binary = Server::under_test().sibling("etcdctl");
    format!(
        "{} --endpoints=https://127.0.0.1:2379 --cacert={PKI}/ca.crt \
         --cert={PKI}/healthcheck-client.crt --key={PKI}/healthcheck-client.key {arguments}",
        binary.display()
    )
}

pub(crate) fn etcdutl(arguments: &str) -> String {
    format!("{} {arguments}", Server::under_test().sibling("etcdutl").display())
}
