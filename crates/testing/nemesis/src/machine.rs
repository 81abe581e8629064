//! A machine: a network namespace and a disk, on which a member may run.

use std::path::{Path, PathBuf};
use std::process::Command;

use harness::{PATIENCE, Process, READY_LINE, member_flags, succeed};
use integration::MemberNetwork;
use powercut::Disk;
use rustix::process::Signal;

use crate::plan::{Security, Setup};

#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) enum Program {
    /// The etcdd under test.
    Current,
    Release,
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
    pub(crate) program: Program,
    pub(crate) place: MemberNetwork,
    pub(crate) client_url: String,
    pub(crate) peer_url: String,
    /// The flags that say how the member finds its cluster and its data.
    pub(crate) joining: Vec<String>,
    /// Whether the operator wants the member to run.
    pub(crate) is_enabled: bool,
    /// Whether a fault or a step gives the process a reason to exit.
    pub(crate) may_exit: bool,
    process: Option<Process>,
    pub(crate) disk: Disk,
}

impl Machine {
    pub(crate) fn new(name: String, place: MemberNetwork, setup: &Setup) -> Self {
        let scheme = if setup.security == Security::Off { "http" } else { "https" };
        let over_quic = setup.parts.contains(&"--peer-transport=quic");
        let peer_scheme = if over_quic { "quic" } else { scheme };
        Self {
            role: Role::Spare,
            program: Program::Current,
            client_url: format!("{scheme}://{}:2379", place.client_host),
            peer_url: format!("{peer_scheme}://{}:2380", place.peer_host),
            joining: Vec::new(),
            is_enabled: false,
            may_exit: false,
            process: None,
            disk: Disk::temporary(),
            name,
            place,
        }
    }

    pub(crate) fn data_dir(&self) -> PathBuf {
        self.disk.path().join("data")
    }

    pub(crate) fn spawn(&mut self, program: &Path, flags: &[String]) {
        let mut command = Command::new(&self.place.prefix[0]);
        command.args(&self.place.prefix[1..]).arg(program).args(flags).args(&self.joining);
        command.args(member_flags(&self.name, &self.data_dir(), &self.client_url, &self.peer_url));
        let log = PathBuf::from(format!("{}.log", self.name));
        self.process = Some(Process::spawn(&mut command, Some(&log)));
    }

    /// # Panics
    ///
    /// If the member has exited without a reason.
    pub(crate) fn is_running(&mut self) -> bool {
        if let Some(mut ended) = self.process.take_if(|process| process.has_ended()) {
            let (status, name) = (ended.wait(PATIENCE), &self.name);
            let is_excused = self.may_exit || self.program != Program::Current;
            assert!(is_excused, "{name} has exited with {status:?}:\n{}", ended.tail(3));
            self.check_log(&ended);
        }
        self.process.is_some()
    }

    /// Whether the process runs, and has served clients.
    pub(crate) fn has_started(&mut self) -> bool {
        self.is_running()
            && self.process.iter().flat_map(Process::lines).any(|line| line.contains(READY_LINE))
    }

    pub(crate) fn signal(&mut self, signal: Signal) {
        if self.is_running() {
            self.process.iter().for_each(|process| process.signal(signal));
        }
    }

    /// Ends the process with this signal.
    pub(crate) fn stop(&mut self, signal: Signal) {
        self.signal(signal);

        if let Some(mut process) = self.process.take() {
            if let Err(error) = process.wait(PATIENCE) {
                assert!(self.program != Program::Current, "{} does not stop: {error}", self.name);
            }
            self.check_log(&process);
        }
    }

    pub(crate) fn mend_disk(&self) {
        self.disk.resume();
        self.disk.make_room();
    }

    pub(crate) fn cut_power(&mut self) {
        // The last release does not sync all its directories, and etcd is not under test.
        if self.program != Program::Current {
            return self.stop(Signal::KILL);
        }
        self.disk.crash(fastrand::u64(..), || self.process = None);
    }

    pub(crate) fn assign(&mut self, role: Role, program: Program) {
        // A power cut must not blame one program for the missing syncs of another.
        self.disk.write_back();
        (self.role, self.program) = (role, program);
    }

    pub(crate) fn wipe(&self) {
        succeed(Command::new("find").arg(self.disk.path()).args(["-mindepth", "1", "-delete"]));
        // Otherwise a power cut would bring the data back.
        self.disk.write_back();
    }

    /// Kills the member, and copies its files into the folder of the run.
    pub(crate) fn keep_data(&mut self) {
        self.mend_disk();
        self.process = None;
        let mut copy = Command::new("cp");
        succeed(copy.args(["-r", "--sparse=always"]).arg(self.disk.path()).arg(&self.name));
    }

    fn check_log(&self, process: &Process) {
        let panic = process.lines().into_iter().find(|line| line.contains("panicked at"));
        assert!(panic.is_none() || self.program != Program::Current, "{}: {panic:?}", self.name);
    }
}
