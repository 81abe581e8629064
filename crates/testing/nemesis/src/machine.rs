//! A simulated machine: a network namespace and a faulty disk, on which a member can run.

use std::path::{Path, PathBuf};
use std::process::Command;

use harness::{Process, READY_LINE, WAIT_MAX, member_flags, succeed};
use integration::MemberNetwork;
use powercut::Disk;
use rustix::process::Signal;

use crate::plan::{Security, Setup};

#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) enum ServerBinary {
    /// The etcdd under test.
    Current,
    OldRelease,
    Etcd,
}

#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) enum Role {
    Voter,
    Replica,
    Spare,
}

pub(crate) struct Machine {
    pub(crate) name: String,
    pub(crate) role: Role,
    pub(crate) binary: ServerBinary,
    pub(crate) namespace: MemberNetwork,
    pub(crate) client_url: String,
    pub(crate) peer_url: String,
    /// The flags that tell the member how to join its cluster and recover its data.
    pub(crate) join_flags: Vec<String>,
    /// Whether the operator wants the member to run.
    pub(crate) is_enabled: bool,
    /// Whether a fault or an operator action gives the process a legitimate reason to exit.
    pub(crate) may_exit: bool,
    process: Option<Process>,
    pub(crate) disk: Disk,
}

impl Machine {
    pub(crate) fn new(name: String, namespace: MemberNetwork, setup: &Setup) -> Self {
        let scheme = if setup.security == Security::Off { "http" } else { "https" };
        let over_quic = setup.components.contains(&"--peer-transport=quic");
        let peer_scheme = if over_quic { "quic" } else { scheme };
        Self {
            role: Role::Spare,
            binary: ServerBinary::Current,
            client_url: format!("{scheme}://{}:2379", namespace.client_host),
            peer_url: format!("{peer_scheme}://{}:2380", namespace.peer_host),
            join_flags: Vec::new(),
            is_enabled: false,
            may_exit: false,
            process: None,
            disk: Disk::temporary(),
            name,
            namespace,
        }
    }

    pub(crate) fn data_dir(&self) -> PathBuf {
        self.disk.path().join("data")
    }

    pub(crate) fn spawn(&mut self, binary: &Path, flags: &[String]) {
        let mut command = Command::new(&self.namespace.prefix[0]);
        command.args(&self.namespace.prefix[1..]).arg(binary).args(flags).args(&self.join_flags);
        command.args(member_flags(&self.name, &self.data_dir(), &self.client_url, &self.peer_url));
        let log = PathBuf::from(format!("{}.log", self.name));
        self.process = Some(Process::spawn(&mut command, Some(&log)));
    }

    /// Whether the member's process is running.
    ///
    /// # Panics
    ///
    /// Panics if the member has exited unexpectedly.
    pub(crate) fn is_running(&mut self) -> bool {
        if let Some(mut exited) = self.process.take_if(|process| process.has_exited()) {
            let status = exited.wait(WAIT_MAX);
            let name = &self.name;
            let is_expected = self.may_exit || self.binary != ServerBinary::Current;
            assert!(is_expected, "{name} has exited with {status:?}:\n{}", exited.tail(3));
            self.check_log(&exited);
        }
        self.process.is_some()
    }

    /// Whether the process is running and has logged that it serves clients.
    pub(crate) fn has_started(&mut self) -> bool {
        self.is_running()
            && self.process.iter().flat_map(Process::lines).any(|line| line.contains(READY_LINE))
    }

    pub(crate) fn signal(&mut self, signal: Signal) {
        if self.is_running() {
            self.process.iter().for_each(|process| process.signal(signal));
        }
    }

    /// Sends `signal` to the process, and waits until it exits.
    pub(crate) fn stop(&mut self, signal: Signal) {
        self.signal(signal);

        if let Some(mut process) = self.process.take() {
            if let Err(error) = process.wait(WAIT_MAX) {
                assert!(
                    self.binary != ServerBinary::Current,
                    "{} does not stop: {error}",
                    self.name
                );
            }
            self.check_log(&process);
        }
    }

    pub(crate) fn heal_disk(&self) {
        self.disk.resume();
        self.disk.unfill();
    }

    pub(crate) fn cut_power(&mut self) {
        // The earlier release does not fsync all its directories, and etcd is not under test.
        if self.binary != ServerBinary::Current {
            return self.stop(Signal::KILL);
        }
        self.disk.crash(fastrand::u64(..), || self.process = None);
    }

    pub(crate) fn assign(&mut self, role: Role, binary: ServerBinary) {
        // Flush the disk, so that a power cut cannot blame one binary for another's missing fsyncs.
        self.disk.write_back();
        self.role = role;
        self.binary = binary;
    }

    pub(crate) fn wipe(&self) {
        succeed(Command::new("find").arg(self.disk.path()).args(["-mindepth", "1", "-delete"]));
        // Otherwise a power cut would bring the data back.
        self.disk.write_back();
    }

    /// Kills the member, and copies its files into the run's directory for debugging.
    pub(crate) fn save_data(&mut self) {
        self.heal_disk();
        self.process = None;
        let mut copy = Command::new("cp");
        succeed(copy.args(["-r", "--sparse=always"]).arg(self.disk.path()).arg(&self.name));
    }

    fn check_log(&self, process: &Process) {
        let panic = process.lines().into_iter().find(|line| line.contains("panicked at"));
        assert!(
            panic.is_none() || self.binary != ServerBinary::Current,
            "{}: {panic:?}",
            self.name
        );
    }
}
