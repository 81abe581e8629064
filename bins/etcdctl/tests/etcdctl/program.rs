//! Runs etcd servers and commands as child processes.

use std::process::Command;

use harness::{MemberSetup, PATIENCE, Process, installed};

/// Timeouts that only end a command that hangs. A later flag overrides them.
pub(crate) const PATIENT: [&str; 3] =
    ["--command-timeout=1m", "--dial-timeout=1m", "--keepalive-timeout=1m"];

/// An etcd 3.5.1 server that is the only member of its cluster.
pub(crate) struct Member {
    pub(crate) endpoint: String,
    _running: (Process, MemberSetup),
}

impl Member {
    pub(crate) fn start() -> Self {
        Self::start_with("http", &[])
    }

    /// Starts a member whose client URL has this scheme, with additional flags.
    pub(crate) fn start_with(scheme: &str, flags: &[String]) -> Self {
        let mut setup = MemberSetup::new("m0");
        let endpoint = setup.client_url.replace("http://", "");
        setup.client_url = format!("{scheme}://{endpoint}");
        let mut etcd = Command::new(installed("etcd-3.5.1/bin/etcd"));
        let process = setup.start(etcd.arg("--unsafe-no-fsync").args(flags));
        Self { endpoint, _running: (process, setup) }
    }
}

/// The exit code and the output of a command.
#[derive(Clone, Debug, Eq, PartialEq)]
pub(crate) struct Outcome {
    pub(crate) code: Option<i32>,
    pub(crate) out: Vec<u8>,
    pub(crate) err: String,
}

/// Runs a command until it exits.
pub(crate) fn run(mut command: Command, input: &str) -> Outcome {
    let output = harness::output(&mut command, input, PATIENCE);
    let err = String::from_utf8_lossy(&output.stderr).into_owned();
    Outcome { code: output.status.code(), out: output.stdout, err }
}
