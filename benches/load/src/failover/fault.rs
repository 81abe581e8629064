//! The faults of the failover benchmark, and how they are injected. They all act from outside the
//! process, so they work the same way for every server.

use std::process::Command;

use clap::ValueEnum;
use integration::{Member, Process, WAIT_MAX};
use nemesis::{LinkQuality, SimulatedNetwork};
use rustix::process::Signal;

use crate::options::Choice;
use crate::wire::BenchError;

/// The text that `strace` prints once it has attached to all threads of a process.
const ATTACHED: &str = "attached";

/// The `strace` option that delays each fsync for longer than a round can last.
const DELAY_SYNCS: &str = "inject=fsync,fdatasync:delay_enter=20s";

/// What happens to a member in a round.
#[derive(Clone, Copy, Debug, Eq, PartialEq, ValueEnum)]
pub(crate) enum Fault {
    /// The leader gets SIGKILL.
    Kill,
    /// The leader gets SIGSTOP.
    Freeze,
    /// All packets between the leader and its peers are lost. Its clients still reach it.
    Cut,
    /// The leader's calls of `fsync` and `fdatasync` do not return.
    Stall,
    /// The leader gets SIGTERM.
    Term,
    /// A follower gets SIGSTOP.
    FollowerFreeze,
    /// A follower's calls of `fsync` and `fdatasync` do not return.
    FollowerStall,
}

impl Fault {
    pub(super) fn targets_leader(self) -> bool {
        !matches!(self, Self::FollowerFreeze | Self::FollowerStall)
    }

    pub(super) fn is_stall(self) -> bool {
        matches!(self, Self::Stall | Self::FollowerStall)
    }

    /// Checks that this machine has the tools and permissions needed to inject this fault.
    pub(super) fn check_prerequisites(self) -> Result<(), BenchError> {
        let (needs, result) = match self {
            Self::Cut => {
                ("root, the program ip and /dev/net/tun", self.create_networks(0, 1).map(drop))
            }
            _ if self.is_stall() => ("strace, and permission to trace", try_strace()),
            _ => return Ok(()),
        };
        result.map_err(|why| {
            let name = self.name();
            BenchError(format!(
                "the fault {name} needs {needs}: {why}; choose others with --faults"
            ))
        })
    }

    /// Creates a network for each member, if this fault needs them. Concurrent clusters must have
    /// the same size and different slots, so that their addresses do not overlap.
    pub(super) fn create_networks(
        self,
        slot: usize,
        members: usize,
    ) -> Result<Option<SimulatedNetwork>, BenchError> {
        let make = || SimulatedNetwork::create_from(slot * members, members, LinkQuality::PERFECT);
        Ok((self == Self::Cut).then(make).transpose()?)
    }

    /// Injects the fault into `member`. Does not wait for it to take effect, because the clients
    /// run on the same thread.
    pub(super) fn inject(
        self,
        member: &mut Member,
        position: usize,
        link: Option<&SimulatedNetwork>,
    ) -> ActiveFault {
        match self {
            Self::Kill => member.process().signal(Signal::KILL),
            Self::Freeze | Self::FollowerFreeze => member.pause(),
            Self::Cut => link.expect("a cut has its networks").isolate(position),
            Self::Term => member.process().terminate(),
            Self::Stall | Self::FollowerStall => {
                return ActiveFault { tracer: Some(stall(member.process().pid())) };
            }
        }
        ActiveFault { tracer: None }
    }
}

/// An injected fault. Dropping it ends a disk stall.
#[derive(Debug)]
pub(super) struct ActiveFault {
    tracer: Option<Process>,
}

impl ActiveFault {
    /// Returns whether the fault has taken effect. A disk stall takes a few milliseconds to start.
    pub(super) fn is_active(&mut self) -> Result<bool, BenchError> {
        let Some(tracer) = &mut self.tracer else { return Ok(true) };
        if tracer.has_exited() {
            return Err(BenchError(format!("strace has ended: {}", tracer.lines().join("; "))));
        }
        Ok(tracer.lines().iter().any(|line| line.contains(ATTACHED)))
    }
}

/// Attaches `strace` to a process to stall its fsync calls.
fn stall(pid: u32) -> Process {
    let mut strace = Command::new("strace");
    strace.args(["-f", "-p", &pid.to_string(), "-o", "/dev/null"]);
    strace.args(["-e", "trace=fsync,fdatasync", "-e", DELAY_SYNCS]);
    Process::spawn(&mut strace, None)
}

/// Checks that `strace` can attach, using an idle child process.
fn try_strace() -> Result<(), BenchError> {
    Command::new("strace").arg("-V").output()?;
    let idle = Process::spawn(&mut Command::new("cat"), None);
    let tracer = stall(idle.pid());
    tracer.wait_for_line(ATTACHED, WAIT_MAX).map(drop).map_err(BenchError)
}
