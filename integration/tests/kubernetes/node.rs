//! Simulates machines with Linux namespaces, on an isolated network.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use integration::{Process, Tools};

/// How long one step may take. An API server needs many seconds of CPU time to start.
pub(crate) const STEP_TIMEOUT: Duration = Duration::from_secs(240);

/// The directories of which each node has a private copy. They start empty, so processes find
/// neither the name servers nor the container runtime of the host.
const PRIVATE_DIRECTORIES: [&str; 3] = ["var/lib", "run", "etc"];

/// A set of namespaces, kept alive by a process that waits for EOF on its standard input.
struct Namespaces(Process);

/// A bridge in a network namespace that has no other device.
pub(crate) struct Network(Namespaces);

/// A machine with a name, an address and its own files.
pub(crate) struct Node {
    pub(crate) name: String,
    pub(crate) address: String,
    root: PathBuf,
    namespaces: Namespaces,
}

impl Namespaces {
    fn new() -> Self {
        let mut command = Command::new("unshare");
        command.args(["--net", "--mount", "--uts", "sh", "-c", "echo created && exec cat"]);
        let process = Process::spawn(&mut command, None);
        process.wait_for_line("created", STEP_TIMEOUT).expect("root can create namespaces");
        Self(process)
    }

    /// Returns an `nsenter` command for these namespaces. The caller appends the command line to
    /// run.
    fn command(&self) -> Command {
        let mut path = Tools::installed().kubernetes().into_os_string();
        path.push(":/usr/sbin:/usr/bin:/sbin:/bin");
        let mut command = Command::new("nsenter");
        command.arg(format!("--target={}", self.0.pid())).args(["--net", "--mount", "--uts"]);
        command.env("PATH", path);
        command
    }

    fn script(&self, script: &str) {
        if let Err(error) =
            wait_for_output(Process::spawn(self.command().args(["sh", "-ec", script]), None))
        {
            panic!("{script}: {error}");
        }
    }
}

impl Network {
    pub(crate) fn new() -> Self {
        let namespaces = Namespaces::new();
        namespaces.script("ip link add hub type bridge; ip link set hub up");
        Self(namespaces)
    }

    /// Creates the node with this number, counting from 1. Its files are below `directory`.
    pub(crate) fn node(&self, number: usize, directory: &Path) -> Node {
        let name = format!("cp{number}");
        let address = format!("10.77.0.{number}");
        let root = directory.join(&name);
        let namespaces = Namespaces::new();
        let pid = namespaces.0.pid();
        self.0.script(&format!(
            "ip link add {name} type veth peer name eth0 netns {pid}; \
             ip link set {name} master hub up"
        ));
        // kubeadm requires a default route.
        namespaces.script(&format!(
            "hostname {name}; ip link set lo up; ip address add {address}/24 dev eth0; \
             ip link set eth0 up; ip route add default dev eth0"
        ));
        for private in PRIVATE_DIRECTORIES {
            let source = root.join(private);
            fs::create_dir_all(&source).expect("the folder can be created");
            namespaces.script(&format!("mount --bind '{}' /{private}", source.display()));
        }
        Node { name, address, root, namespaces }
    }
}

impl Node {
    /// Returns the PID of a process in this node's namespaces.
    pub(crate) fn pid(&self) -> u32 {
        self.namespaces.0.pid()
    }

    /// Returns the host path of a file on this node.
    pub(crate) fn path(&self, path: &str) -> PathBuf {
        self.root.join(path.trim_start_matches('/'))
    }

    pub(crate) fn read(&self, path: &str) -> String {
        fs::read_to_string(self.path(path)).unwrap_or_else(|error| panic!("{path}: {error}"))
    }

    pub(crate) fn write(&self, path: &str, content: impl AsRef<[u8]>) {
        let path = self.path(path);
        fs::create_dir_all(path.parent().expect("a file is in a folder"))
            .and_then(|()| fs::write(&path, content))
            .unwrap_or_else(|error| panic!("{}: {error}", path.display()));
    }

    /// Starts a process on this node.
    pub(crate) fn spawn<'a>(&self, words: impl IntoIterator<Item = &'a str>) -> Process {
        Process::spawn(self.namespaces.command().args(words), None)
    }

    /// Runs a command whose words are separated by spaces, and returns its output.
    pub(crate) fn attempt(&self, line: &str) -> Result<String, String> {
        wait_for_output(self.spawn(line.split_whitespace()))
    }

    /// Like `attempt`, but panics if the command fails.
    #[track_caller]
    pub(crate) fn run(&self, line: &str) -> String {
        self.attempt(line).unwrap_or_else(|error| panic!("{}: {line}: {error}", self.name))
    }

    /// Returns an administrator's `kubectl` command line for this node's API server.
    pub(crate) fn kubectl(&self, arguments: &str) -> String {
        format!(
            "kubectl --kubeconfig=/etc/kubernetes/super-admin.conf --cache-dir=/run/kubectl \
             --server=https://{}:6443 {arguments}",
            self.address
        )
    }
}

/// Waits until a process has exited, and returns its output.
pub(crate) fn wait_for_output(mut process: Process) -> Result<String, String> {
    let status = process.wait(STEP_TIMEOUT)?;
    let printed = process.lines().join("\n");
    if status.success() { Ok(printed) } else { Err(format!("{status}: {printed}")) }
}
