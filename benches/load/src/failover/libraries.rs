//! `failover --libraries`: measures how a fault affects an application that uses a client library.
//! Unlike the benchmark's own clients, a library chooses among the members, retries calls and
//! resumes watches.

mod impact;
mod rust_client;

use std::sync::atomic::AtomicBool;
use std::time::Duration;

use clap::ValueEnum;
use integration::{Cluster, Relay, WAIT_MAX, eventually};
use nemesis::{GoCall, GoClients, LinkQuality};
use parking_lot::Mutex;
use powercut::Disk;
use tokio::runtime::Builder;
use tokio::time::sleep;

use self::impact::{COUNTING_WINDOW, LAG_MAX, LibraryImpact, PER_SECOND, WATCHERS, now};
use super::fault::Fault;
use super::round::{RoundSetup, check_signals, run_staggered};
use crate::contender::{Contender, names};
use crate::options::Choice;
use crate::report::Report;
use crate::runner::{Runner, catch_panic, save};
use crate::wire::BenchError;

const MEMBERS: usize = 3;

/// The roles of the member that gets the fault, each with its offset from the leader's position.
const ROLES: [(&str, usize); 2] = [("leader", 0), ("follower", 1)];

/// The workload runs for one to two times this long before the fault, so that the fault comes at a
/// random phase of the timers.
const WARMUP: Duration = Duration::from_secs(1);

/// The deadline of each call. It is the same as in `etcdctl`.
const DEADLINE: Duration = Duration::from_secs(5);

/// The partition in [`Scenario::OneEndpoint`] outlasts the Go client's 100 attempts, and the long
/// deadline outlasts the partition.
const PARTITION: Duration = Duration::from_secs(5);
const LONG_DEADLINE: Duration = Duration::from_secs(30);

/// How often a round checks for SIGINT and SIGTERM.
const SIGNAL_POLL_INTERVAL: Duration = Duration::from_millis(100);

/// A fault with a client. The usual client is Go's, with all endpoints.
#[derive(Clone, Copy, Debug, Eq, PartialEq, ValueEnum)]
pub(super) enum Scenario {
    /// The member gets SIGKILL.
    Kill,
    /// All packets between the member and its peers are lost.
    Cut,
    /// The packets from its peers are lost.
    CutIncoming,
    /// The packets to its peers are lost.
    CutOutgoing,
    /// Its disk has no free space. This needs FUSE.
    Full,
    /// Its calls of `fsync` and `fdatasync` do not return.
    Stall,
    /// It gets SIGTERM, and starts again when it has exited.
    Restart,
    /// It gets SIGSTOP. The client is etcdd's.
    FreezeRust,
    /// It gets SIGSTOP. Go's client uses the server's own gRPC proxy.
    FreezeProxy,
    /// It is cut off for 5 s, and Go's client has no other endpoint.
    OneEndpoint,
}

/// A run of several scenarios against each server. All rounds may run concurrently, because they
/// mostly wait.
pub(super) struct LibraryComparison<'a> {
    pub(super) scenarios: Vec<Scenario>,
    pub(super) contenders: &'a [Contender],
    /// The position of etcdd among the servers, as in [`Report::tested`].
    pub(super) tested: usize,
    pub(super) rounds: usize,
    pub(super) overlap: usize,
    pub(super) interrupted: &'a AtomicBool,
}

impl LibraryComparison<'_> {
    pub(super) fn run(&self) -> Result<Runner, BenchError> {
        let mut cells = Vec::new();
        for &scenario in &self.scenarios {
            scenario.fault().check_prerequisites()?;
            for role in ROLES {
                let cell = |server| (scenario, role, server, Mutex::new(Vec::new()));
                cells.extend((0..self.contenders.len()).map(cell));
            }
        }
        let mut runner = Runner::new(Report::new(names(self.contenders), &self.settings()));
        runner.report.tested = self.tested;
        let count = cells.len() * self.rounds;
        let interrupted = self.interrupted;
        run_staggered(count, self.overlap.min(count), interrupted, |number, slot| {
            let &(scenario, (role, offset), server, ref results) = &cells[number % cells.len()];
            let contender = &self.contenders[server];
            let fault = scenario.fault();
            let setup = RoundSetup { contender, members: MEMBERS, fault, slot, interrupted };
            let result = catch_panic(|| scenario.run(setup, offset));
            let text = result.as_ref().map_or_else(BenchError::to_string, LibraryImpact::to_string);
            eprintln!(
                "[{}/{count}] {}, {role}, {}: {text}",
                number + 1,
                scenario.name(),
                contender.name
            );
            results.lock().push(result);
        });
        check_signals(interrupted)?;
        for (scenario, (role, _), server, results) in cells {
            runner.server = server;
            let load = format!("{}, {role}", scenario.name());
            let mut rounds = Vec::new();
            for result in results.into_inner() {
                runner.run_step(&load, |_| result.map(|impact| rounds.push(impact)));
            }
            if scenario == Scenario::OneEndpoint {
                runner.add(&load, &impact::one_endpoint_metrics(&rounds));
            } else {
                runner.add(&load, &impact::metrics(&rounds));
            }
            impact::report_errors(&rounds, &load, &mut runner);
        }
        Ok(runner)
    }

    fn settings(&self) -> String {
        format!(
            "{MEMBERS} members with default timers; a new cluster in each round, and up to {} at \
             once. A client begins {PER_SECOND} calls a second, with a deadline of {DEADLINE:?}, \
             or {LONG_DEADLINE:?} with one endpoint. Calls count if they end after the fault, and \
             begin at most {COUNTING_WINDOW:?} after it. Counts are sums of {} rounds. A round \
             ends at the last deadline. Each of {WATCHERS} watchers has its own stream, and \
             watches again after an error; half of them require a leader. A watcher is current \
             while it has a write that began within the last {LAG_MAX:?}",
            self.overlap, self.rounds
        )
    }
}

impl Scenario {
    /// Returns the basic fault that has the same prerequisites as this scenario.
    fn fault(self) -> Fault {
        match self {
            Self::Kill | Self::Full | Self::Restart => Fault::Kill,
            Self::Cut | Self::CutIncoming | Self::CutOutgoing | Self::OneEndpoint => Fault::Cut,
            Self::Stall => Fault::Stall,
            Self::FreezeRust | Self::FreezeProxy => Fault::Freeze,
        }
    }

    fn deadline(self) -> Duration {
        if self == Self::OneEndpoint { LONG_DEADLINE } else { DEADLINE }
    }

    /// Runs one round, and injects the fault into the member at `offset` from the leader's
    /// position.
    fn run(self, setup: RoundSetup<'_>, offset: usize) -> Result<LibraryImpact, BenchError> {
        // Variables are dropped in reverse order, so the members exit before their disks are
        // removed.
        let link = setup.fault.create_networks(setup.slot, MEMBERS)?;
        let mut disks = Vec::new();
        let mut cluster = setup.prepare(link.as_ref());
        for member in cluster.members.iter_mut().filter(|_| self == Self::Full) {
            let disk = Disk::temporary();
            member.data_dir = disk.path().join("data");
            disks.push(disk);
        }
        cluster.start_all();
        let (leader, _) = setup.wait_until_connected(&mut cluster)?;
        let position = (leader + offset) % MEMBERS;
        let (endpoints, _proxy) = self.endpoints(&cluster, position);

        let runtime = Builder::new_current_thread().enable_all().build()?;
        let mut go = None;
        let rust = rust_client::CallRecorder::default();
        if self == Self::FreezeRust {
            let _context = runtime.enter();
            rust.start(endpoints, DEADLINE).map_err(|error| BenchError(error.to_string()))?;
        } else {
            go = Some(self.start_go(&cluster, &endpoints)?);
        }
        let load_until = |end: Duration| {
            while let Some(left) = end.checked_sub(now()) {
                check_signals(setup.interrupted)?;
                runtime.block_on(async { sleep(left.min(SIGNAL_POLL_INTERVAL)).await });
            }
            Ok::<_, BenchError>(())
        };
        load_until(now() + WARMUP.mul_f64(1.0 + fastrand::f64()))?;
        if cluster.leader() != leader {
            return Err(BenchError("the leader changed before the fault".to_owned()));
        }

        let member = &mut cluster.members[position];
        let mut fault = now();
        let mut active_fault = None;
        let router = || link.as_ref().expect("a cut has its networks");
        match self {
            Self::CutIncoming => router().set(LinkQuality::DOWN, |_, to| to == position),
            Self::CutOutgoing => router().set(LinkQuality::DOWN, |from, _| from == position),
            Self::Full => disks[position].fill(0),
            Self::Restart => member.restart_as(&setup.contender.server),
            Self::OneEndpoint => {
                router().isolate(position);
                load_until(fault + PARTITION)?;
                router().set(LinkQuality::PERFECT, |_, _| true);
            }
            _ => active_fault = Some(setup.fault.inject(member, position, link.as_ref())),
        }
        if let Some(active_fault) = &mut active_fault {
            eventually(WAIT_MAX, "the fault", || match active_fault.is_active() {
                Ok(false) => Err("strace has not attached"),
                other => Ok(other),
            })?;
            fault = now();
        }
        let end = fault + COUNTING_WINDOW + self.deadline();
        load_until(end + SIGNAL_POLL_INTERVAL)?;

        let calls = if go.is_some() { GoCall::read_all(cluster.path()) } else { rust.take() };
        let mut impact = LibraryImpact::new(&calls, fault, end);
        impact.violation = go.and_then(|mut go| go.run_command("revision").err());
        // With `ETCDD_KEEP` set, this file is preserved along with the members' logs.
        let name = &cluster.members[position].name;
        save(cluster.path(), "fault", &format!("{} {name} at {fault:?}: {impact}\n", self.name()))?;
        Ok(impact)
    }

    /// Returns the client's endpoints, and the gRPC proxy if the scenario has one. The faulty
    /// member is listed first, so that the client is using it.
    fn endpoints(self, cluster: &Cluster, position: usize) -> (Vec<String>, Option<Relay>) {
        let mut all = cluster.endpoints();
        all.rotate_left(position);
        match self {
            Self::OneEndpoint => (all[..1].to_vec(), None),
            Self::FreezeProxy => {
                let proxy = Relay::proxy(cluster.members[position].server(), &all, &[]);
                (vec![proxy.url.clone()], Some(proxy))
            }
            _ => (all, None),
        }
    }

    fn start_go(self, cluster: &Cluster, endpoints: &[String]) -> Result<GoClients, BenchError> {
        let flags = [
            format!("--rate={PER_SECOND}"),
            format!("--watchers={WATCHERS}"),
            format!("--timeout={:?}", self.deadline()),
            "--lease-holders=0".to_owned(),
        ];
        let mut clients = GoClients::spawn(cluster.path(), &flags);
        clients.run_command(&format!("begin {}", endpoints.join(","))).map_err(BenchError)?;
        clients.run_command("served").map_err(BenchError)?;
        Ok(clients)
    }
}
