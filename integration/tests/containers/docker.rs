//! Runs `docker`, and removes the containers and networks of a test.

use std::process::Command;

use harness::installed;
use integration::{Etcdctl, Tools};

/// Runs a `docker` command that may fail. Returns its output.
pub(crate) fn attempt(arguments: &[&str]) -> Result<String, String> {
    let output = Command::new("docker").args(arguments).output();
    let output = output.map_err(|error| format!("docker cannot be run: {error}"))?;
    if output.status.success() {
        return Ok(String::from_utf8_lossy(&output.stdout).trim().to_owned());
    }
    Err(format!("docker {arguments:?}: {}", String::from_utf8_lossy(&output.stderr).trim()))
}

/// Runs a `docker` command that must succeed. Returns its output.
#[track_caller]
pub(crate) fn docker(arguments: &[&str]) -> String {
    attempt(arguments).unwrap_or_else(|error| panic!("{error}"))
}

/// Returns the last lines that a container has printed to standard output and standard error.
pub(crate) fn log(container: &str) -> String {
    match Command::new("docker").args(["logs", "--tail=15", container]).output() {
        Ok(output) => {
            String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned()
        }
        Err(error) => format!("docker cannot be run: {error}"),
    }
}

/// Returns the name and tag of the image under test.
pub(crate) fn image() -> (String, String) {
    let image = std::env::var("ETCDD_IMAGE").unwrap_or_else(|_| {
        panic!("ETCDD_IMAGE is not set: run cargo xtask integration, which builds the image")
    });
    docker(&["image", "inspect", "--format={{.Id}}", &image]);
    let (name, tag) = image.split_once(':').expect("an image has a name and a tag");
    (name.to_owned(), tag.to_owned())
}

/// Imports a root file system that `packaging/setup` has built, and returns the image's name.
pub(crate) fn import(root: &str) -> String {
    let file = installed(&format!("{root}/root.tar"));
    let name = format!("localhost/etcdd-{root}");
    let path = "--change=ENV PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin";
    docker(&["import", path, file.to_str().expect("the path is UTF-8"), &name]);
    name
}

/// Returns etcd's `etcdctl`, which runs on the host.
pub(crate) fn etcdctl(endpoints: Vec<String>) -> Etcdctl {
    Etcdctl { path: Tools::installed().etcdctl("3.5.1"), endpoints, flags: Vec::new() }
}

/// A container with this name, which is removed when this value is dropped.
#[derive(Debug)]
pub(crate) struct Container(pub(crate) String);

impl Container {
    /// Starts a container. The arguments are `docker run` options, an image and a command.
    pub(crate) fn run(name: String, arguments: &[&str]) -> Self {
        // Create the guard first, because a container that fails to start must be removed too.
        let container = Self(name);
        docker(&[&["run", "--detach", "--pull=never", "--name", &container.0], arguments].concat());
        container
    }
}

impl Drop for Container {
    fn drop(&mut self) {
        if let Err(error) = attempt(&["rm", "--force", "--volumes", &self.0]) {
            eprintln!("{error}");
        }
    }
}

/// A network, which is removed when this value is dropped. Its containers must be removed first.
#[derive(Debug)]
pub(crate) struct Network(pub(crate) String);

impl Network {
    pub(crate) fn create(name: String) -> Self {
        docker(&["network", "create", &name]);
        Self(name)
    }
}

impl Drop for Network {
    fn drop(&mut self) {
        if let Err(error) = attempt(&["network", "rm", &self.0]) {
            eprintln!("{error}");
        }
    }
}
