//! Simulates the machines of an autopilot cluster with containers. Each has a host name in a common
//! network, its own `/disk` directory, and the common `/shared` directory. Both directories outlive
//! the container.

use std::collections::BTreeMap;
use std::os::unix::fs::MetadataExt;
use std::path::PathBuf;
use std::{fs, thread};

use integration::{WAIT_MAX, eventually};
use tempfile::TempDir;

use crate::cluster::free_port;
use crate::docker::{Container, Network, attempt, docker, image, log};

pub(crate) struct Machines {
    containers: BTreeMap<String, Container>,
    /// The host port that is mapped to each machine's client port.
    ports: BTreeMap<String, u16>,
    network: Network,
    directory: TempDir,
}

impl Machines {
    pub(crate) fn new(topic: &str) -> Self {
        let network = Network::create(format!("etcdd-{topic}-{}", std::process::id()));
        let directory = TempDir::new().expect("a temporary folder can be made");
        fs::create_dir_all(directory.path().join("shared/backups"))
            .expect("the folder is writable");
        Self { containers: BTreeMap::new(), ports: BTreeMap::new(), network, directory }
    }

    /// Returns the host path of a file such as `m1/data` or `shared/token`.
    pub(crate) fn path(&self, file: &str) -> PathBuf {
        self.directory.path().join(file)
    }

    /// Starts a machine with a command, whose words are separated by spaces.
    pub(crate) fn run(&mut self, name: &str, command: &str) {
        fs::create_dir_all(self.path(name)).expect("the folder is writable");
        let owner = self.path(name).metadata().expect("the folder exists");
        let port = *self.ports.entry(name.to_owned()).or_insert_with(free_port);
        let (image, tag) = image();
        let options = [
            format!("--network={}", self.network.0),
            format!("--network-alias={name}"),
            format!("--hostname={name}"),
            // This keeps lookups of a stopped machine's name from going to an external DNS server.
            "--dns=127.0.0.1".to_owned(),
            format!("--publish=127.0.0.1:{port}:2379"),
            format!("--user={}:{}", owner.uid(), owner.gid()),
            format!("--volume={}:/disk", self.path(name).display()),
            format!("--volume={}:/shared", self.path("shared").display()),
            "--env=ETCDD_DIR=/disk/machine".to_owned(),
            format!("{image}:{tag}"),
        ];
        let words = options.iter().map(String::as_str).chain(command.split_whitespace());
        let container = Container::run(self.container(name), &Vec::from_iter(words));
        self.containers.insert(name.to_owned(), container);
    }

    /// Checks that a command fails for this reason, and writes nothing to the machine's empty disk.
    pub(crate) fn check_refused(&mut self, name: &str, command: &str, reason: &str) {
        self.run(name, command);
        self.wait_for_log(name, &["Error: ", reason]);
        assert_eq!(docker(&["wait", &self.container(name)]), "1", "{reason}");
        self.kill(name);
        fs::remove_dir(self.path(name)).expect("the disk is empty");
    }

    /// Kills a machine with SIGKILL.
    pub(crate) fn kill(&mut self, name: &str) {
        self.containers.remove(name).expect("the machine runs");
    }

    pub(crate) fn wipe(&self, directory: &str) {
        fs::remove_dir_all(self.path(directory)).expect("the folder exists");
    }

    pub(crate) fn partition(&self, name: &str) {
        docker(&["network", "disconnect", &self.network.0, &self.container(name)]);
    }

    pub(crate) fn reconnect(&self, name: &str) {
        docker(&["network", "connect", "--alias", name, &self.network.0, &self.container(name)]);
    }

    /// Runs `etcdctl` on a machine until it succeeds. Returns its output.
    pub(crate) fn etcdctl(&self, name: &str, arguments: &str) -> String {
        let line = format!("exec {} etcdctl {arguments}", self.container(name));
        eventually(WAIT_MAX, arguments, || attempt(&Vec::from_iter(line.split(' '))))
    }

    /// Waits until one of a machine's recent log lines contains all these texts.
    pub(crate) fn wait_for_log(&self, name: &str, texts: &[&str]) {
        eventually(WAIT_MAX, &format!("{texts:?} from {name}"), || {
            let log = log(&self.container(name));
            let has_all = |line: &str| texts.iter().all(|text| line.contains(text));
            if log.lines().any(has_all) { Ok(()) } else { Err(log) }
        });
    }

    /// Returns the client URLs of these machines, as published on the host.
    pub(crate) fn urls(&self, scheme: &str, names: &[&str]) -> Vec<String> {
        names.iter().map(|name| format!("{scheme}://127.0.0.1:{}", self.ports[*name])).collect()
    }

    fn container(&self, name: &str) -> String {
        format!("{}-{name}", self.network.0)
    }
}

impl Drop for Machines {
    fn drop(&mut self) {
        for (name, container) in self.containers.iter().filter(|_| thread::panicking()) {
            eprintln!("── {name} ──\n{}", log(&container.0));
        }
    }
}
