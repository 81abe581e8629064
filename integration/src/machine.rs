//! A machine that runs `etcdd init` or `etcdd join`.

use std::path::PathBuf;
use std::process::Command;

use harness::{PATIENCE, Process, READY_LINE, free_address, output, own_host};
use tempfile::TempDir;

use crate::etcdctl::Etcdctl;
use crate::tools::Server;

/// A directory, two ports and a process. Dropping it kills the process and removes the files.
pub struct Machine {
    /// The name of its member.
    pub name: &'static str,
    /// The client port. Peers use the next one.
    pub port: u16,
    /// The running `etcdd`.
    pub process: Option<Process>,
    /// The temporary directory that contains its files.
    pub folder: TempDir,
}

impl Machine {
    /// A machine with two free ports and no files.
    pub fn new(name: &'static str) -> Self {
        let next = || free_address().rsplit(':').next()?.parse::<u16>().ok();
        let mut pairs = std::iter::from_fn(|| next().zip(next()));
        let (port, _) = pairs.find(|(one, other)| one + 1 == *other).expect("ports are left");
        Self { name, port, process: None, folder: TempDir::new().expect("there is room") }
    }

    /// A path in the directory that `--dir` names.
    pub fn file(&self, name: &str) -> PathBuf {
        self.folder.path().join("a $machine").join(name)
    }

    /// `etcdd` with these arguments, of which the first is `init` or `join`.
    pub fn command(&self, arguments: &[&str]) -> Command {
        let mut command = Command::new(&Server::under_test().path);
        command.args([arguments[0], "--name", self.name, "--address", &own_host()]);
        command.args(["--port", &self.port.to_string(), "--dir"]).arg(self.file(""));
        command.args(&arguments[1..]);
        command
    }

    /// Kills the running process, and starts this [command](Self::command).
    pub fn spawn(&mut self, arguments: &[&str]) -> &mut Self {
        self.process = None;
        self.process = Some(Process::spawn(&mut self.command(arguments), None));
        self
    }

    /// Waits for a log line with this text, and returns it.
    #[track_caller]
    pub fn wait_for(&self, text: &str) -> String {
        let line = self.process.as_ref().expect("it runs").wait_for_line(text, PATIENCE);
        line.unwrap_or_else(|why| panic!("{}: {why}", self.name))
    }

    /// Bootstraps a cluster, and returns its join token.
    pub fn init(&mut self, flags: &[&str]) -> String {
        self.spawn(&[&["init"], flags].concat()).wait_for(READY_LINE);
        self.wait_for("etcdd join ").rsplit(' ').next().expect("a word").trim_matches('\'').into()
    }

    /// Checks that a command fails for this reason, and leaves no files.
    #[track_caller]
    pub fn check_refused(&self, arguments: &[&str], reason: &str) {
        let ran = output(&mut self.command(arguments), "", PATIENCE);
        let error = String::from_utf8_lossy(&ran.stderr);
        assert!(!ran.status.success() && error.contains(reason), "{error}");
        assert!(!self.file("").exists(), "the refusal has left files");
    }

    /// `etcdctl` for this member, with a client certificate.
    pub fn etcdctl_with(&self, certificate: PathBuf, key: PathBuf) -> Etcdctl {
        let files = [("cacert", self.file("ca.crt")), ("cert", certificate), ("key", key)];
        Etcdctl {
            path: Server::under_test().beside("etcdctl"),
            endpoints: vec![format!("https://{}:{}", own_host(), self.port)],
            flags: files.map(|(flag, path)| format!("--{flag}={}", path.display())).into(),
        }
    }

    /// `etcdctl` for this member, as the root user.
    pub fn etcdctl(&self) -> Etcdctl {
        self.etcdctl_with(self.file("root.pem"), self.file("root.pem")).patient()
    }

    /// Issues a certificate for the prefix `app/`. Returns `etcdctl` with it, for the member on
    /// `at`.
    pub fn issue(&self, user: &str, at: &Self) -> Etcdctl {
        let directory = format!("--dir={}", self.folder.path().display());
        let files = self.etcdctl().json(&["cert", "issue", user, "--prefix=app/", &directory]);
        let path = |name: &str| files[name].as_str().expect("a path").into();
        at.etcdctl_with(path("cert"), path("key"))
    }
}
