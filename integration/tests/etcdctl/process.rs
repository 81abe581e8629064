//! Runs etcd servers and commands as child processes.

use std::path::PathBuf;
use std::process::Command;

use harness::{MemberSetup, Process, WAIT_MAX, installed};
use integration::Server;

/// Timeouts that only expire if a command hangs. A later flag overrides them.
pub(crate) const LONG_TIMEOUTS: [&str; 3] =
    ["--command-timeout=1m", "--dial-timeout=1m", "--keepalive-timeout=1m"];

/// A server, usually etcd 3.5.1, that is the only member of its cluster.
pub(crate) struct Member {
    pub(crate) endpoint: String,
    running: (Process, MemberSetup),
}

impl Member {
    pub(crate) fn start() -> Self {
        Self::start_with("http", &[])
    }

    pub(crate) fn start_etcdd() -> Self {
        let setup = MemberSetup::new("m0");
        let process = setup.start(&mut Command::new(etcdd()));
        Self { endpoint: setup.client_url.clone(), running: (process, setup) }
    }

    /// Starts a member whose client URL has this scheme, with additional flags.
    pub(crate) fn start_with(scheme: &str, flags: &[String]) -> Self {
        let mut setup = MemberSetup::new("m0");
        let endpoint = setup.client_url.replace("http://", "");
        setup.client_url = format!("{scheme}://{endpoint}");
        let mut etcd = Command::new(installed("etcd-3.5.1/bin/etcd"));
        let process = setup.start(etcd.arg("--unsafe-no-fsync").args(flags));
        Self { endpoint, running: (process, setup) }
    }

    /// Runs our `etcdctl` with this member in `ETCDCTL_ENDPOINTS`, and no other environment
    /// variable.
    pub(crate) fn run_etcdctl(&self, arguments: &[&str]) -> Outcome {
        run(self.command(arguments), "")
    }

    /// Builds the command that [`Self::run_etcdctl`] runs.
    pub(crate) fn command(&self, arguments: &[&str]) -> Command {
        let mut command = Command::new(our_etcdctl());
        command
            .env_clear()
            .env("ETCDCTL_ENDPOINTS", &self.endpoint)
            .args(LONG_TIMEOUTS)
            .args(arguments);
        command
    }

    /// Runs our `etcdctl`, asserts that it succeeds, and returns its standard output.
    #[track_caller]
    pub(crate) fn stdout_of(&self, arguments: &[&str]) -> String {
        let outcome = self.run_etcdctl(arguments);
        assert_eq!(outcome.code, Some(0), "{arguments:?}: {}", outcome.err);
        String::from_utf8_lossy(&outcome.out).into_owned()
    }

    /// Stops the server, and returns its data directory.
    pub(crate) fn stop(&mut self) -> PathBuf {
        let (process, setup) = &mut self.running;
        process.terminate();
        process.wait(WAIT_MAX).expect("the server stops");
        setup.data_dir()
    }
}

/// The exit code and the output of a command.
#[derive(Clone, Debug, Eq, PartialEq)]
pub(crate) struct Outcome {
    pub(crate) code: Option<i32>,
    pub(crate) out: Vec<u8>,
    pub(crate) err: String,
}

/// Returns the path of the server under test.
pub(crate) fn etcdd() -> PathBuf {
    Server::under_test().path.clone()
}

/// Returns the path of the `etcdctl` under test.
pub(crate) fn our_etcdctl() -> PathBuf {
    Server::under_test().sibling("etcdctl")
}

/// Runs a command until it exits.
pub(crate) fn run(mut command: Command, input: &str) -> Outcome {
    let output = harness::output(&mut command, input, WAIT_MAX);
    let err = String::from_utf8_lossy(&output.stderr).into_owned();
    Outcome { code: output.status.code(), out: output.stdout, err }
}
