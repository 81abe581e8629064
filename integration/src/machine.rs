//! Simulates a host that runs `etcdd init` or `etcdd join`, the commands that set up a member whose
//! certificates and membership etcdd manages itself (autopilot).

use std::fs;
use std::net::Ipv4Addr;
use std::path::PathBuf;
use std::process::Command;

use harness::{Process, READY_LINE, WAIT_MAX, free_address, loopback_ip, output, until};
use tempfile::TempDir;

use crate::etcdctl::Etcdctl;
use crate::tools::Server;

/// A simulated host: a directory, two ports and a process. Dropping it kills the process and
/// removes the files.
pub struct Machine {
    /// The member name.
    pub name: &'static str,
    /// The loopback IP address.
    pub host: String,
    /// The path of the `etcdd` binary.
    pub binary: PathBuf,
    /// The client port. The peer port is one higher.
    pub port: u16,
    /// The `etcdd` process, if one was started.
    pub process: Option<Process>,
    /// The temporary directory that contains the machine's files.
    pub dir: TempDir,
}

impl Machine {
    /// Creates a machine with two consecutive free ports and no files.
    pub fn new(name: &'static str) -> Self {
        let next = || free_address().rsplit(':').next()?.parse::<u16>().ok();
        let mut pairs = std::iter::from_fn(|| next().zip(next()));
        let (port, _) = pairs.find(|(one, other)| one + 1 == *other).expect("ports are left");
        let host = loopback_ip();
        let binary = Server::under_test().path.clone();
        Self {
            name,
            host,
            binary,
            port,
            process: None,
            dir: TempDir::new().expect("there is room"),
        }
    }

    /// Switches to another loopback address that no other test process uses.
    pub fn change_address(&mut self) -> &mut Self {
        let mut octets = self.host.parse::<Ipv4Addr>().expect("an address").octets();
        // Each test process derives its address from its process ID. IDs have at most 22 bits, so
        // this bit is otherwise unused.
        octets[1] ^= 0x80;
        self.host = Ipv4Addr::from(octets).to_string();
        self
    }

    /// Returns the client URL.
    pub fn url(&self) -> String {
        format!("https://{}:{}", self.host, self.port)
    }

    /// Stops the running process, if there is one, and waits until it has exited.
    pub fn stop(&mut self) -> &mut Self {
        self.process.take().inspect(Process::terminate).map(Process::wait_for_exit);
        self
    }

    /// Returns the path of a file in the directory that is passed as `--dir`.
    pub fn file(&self, name: &str) -> PathBuf {
        self.dir.path().join("a $machine").join(name)
    }

    /// Builds an `etcdd` command for this machine. The first argument is the subcommand.
    pub fn command(&self, arguments: &[&str]) -> Command {
        let mut command = Command::new(&self.binary);
        command.args([arguments[0], "--dir"]).arg(self.file(""));
        if arguments[0] != "promote" {
            command.args(["--address", &self.host, "--port", &self.port.to_string()]);
        }
        if !["move", "promote"].contains(&arguments[0]) {
            command.args(["--name", self.name]);
        }
        command.args(&arguments[1..]);
        command
    }

    /// Kills the running process, if any, and starts the [command](Self::command) with these
    /// arguments.
    pub fn spawn(&mut self, arguments: &[&str]) -> &mut Self {
        self.process = None;
        until("the killed command's `etcdd verify` has exited", || !self.runs_verify());
        self.process = Some(Process::spawn(&mut self.command(arguments), None));
        self
    }

    /// Returns whether `etcdd verify` runs on this machine. It binds the member's ports, and
    /// outlives a setup command that is killed.
    fn runs_verify(&self) -> bool {
        let arguments = format!("\0verify\0--dir\0{}", self.dir.path().display());
        let processes = fs::read_dir("/proc").expect("/proc is mounted").flatten();
        // Other entries have no command line, and a process may exit before it is read.
        let mut lines = processes.flat_map(|it| fs::read_to_string(it.path().join("cmdline")));
        lines.any(|line| line.contains(&arguments))
    }

    /// Waits for a log line with this text, and returns it.
    #[track_caller]
    pub fn wait_for(&self, text: &str) -> String {
        let line = self.process.as_ref().expect("it runs").wait_for_line(text, WAIT_MAX);
        line.unwrap_or_else(|why| panic!("{}: {why}", self.name))
    }

    /// Bootstraps a cluster, and returns its join token.
    pub fn init(&mut self, flags: &[&str]) -> String {
        self.spawn(&[&["init"], flags].concat()).wait_for(READY_LINE);
        self.wait_for("etcdd join ").rsplit(' ').next().expect("a word").trim_matches('\'').into()
    }

    /// Checks that a command fails with an error that contains `reason`, and leaves no files
    /// behind.
    #[track_caller]
    pub fn check_rejected(&self, arguments: &[&str], reason: &str) {
        let result = output(&mut self.command(arguments), "", WAIT_MAX);
        let error = String::from_utf8_lossy(&result.stderr);
        assert!(!result.status.success() && error.contains(reason), "{error}");
        assert!(!self.file("").exists(), "the refusal has left files");
    }

    /// Returns an `etcdctl` that connects to this member with the given client certificate.
    pub fn etcdctl_with(&self, certificate: PathBuf, key: PathBuf) -> Etcdctl {
        let files = [("cacert", self.file("ca.crt")), ("cert", certificate), ("key", key)];
        Etcdctl {
            path: Server::under_test().sibling("etcdctl"),
            endpoints: vec![self.url()],
            flags: files.map(|(flag, path)| format!("--{flag}={}", path.display())).into(),
        }
    }

    /// Returns an `etcdctl` that connects to this member as the root user.
    pub fn etcdctl(&self) -> Etcdctl {
        self.etcdctl_with(self.file("root.pem"), self.file("root.pem")).with_long_timeout()
    }

    /// Issues a client certificate that gives `user` access to the prefix `app/`. Returns an
    /// `etcdctl` that uses the certificate and connects to the member on `at`.
    pub fn issue(&self, user: &str, at: &Self) -> Etcdctl {
        let directory = format!("--dir={}", self.dir.path().display());
        let files = self.etcdctl().json(&["cert", "issue", user, "--prefix=app/", &directory]);
        let path = |name: &str| files[name].as_str().expect("a path").into();
        at.etcdctl_with(path("cert"), path("key"))
    }
}
