//! Injects and heals faults, and checks that the cluster stays available while they are active.

use std::time::{Duration, Instant};
use std::{hint, thread};

use nemesis::LinkQuality;
use powercut::IoCalls;
use rustix::process::Signal;

use crate::cluster::Cluster;
use crate::machine::Role;
use crate::plan::Fault;

/// How long the CPUs are saturated: longer than an election timeout, but short enough not to break
/// other runs on the same host.
const BUSY_TIME: Duration = Duration::from_millis(1_500);

const SLOW: LinkQuality =
    LinkQuality { lost_percent: 5, delay: Duration::from_millis(150), seed: 0 };

/// The active faults, each with the index of a machine that it affects.
#[derive(Default)]
pub(crate) struct ActiveFaults(Vec<(Fault, usize)>);

impl ActiveFaults {
    pub(crate) fn inject(&mut self, cluster: &mut Cluster, fault: Fault, at: usize) {
        let all = 0..cluster.machines.len();
        let neighbour = cluster.members().into_iter().find(|&other| other != at).unwrap_or(at);
        let machine = &mut cluster.machines[at];
        let network = &cluster.network;
        machine.may_exit |= match fault {
            Fault::Terminate | Fault::DiskErrors => true,
            // Only a started member with the default components is guaranteed to wait for free
            // space instead of exiting.
            Fault::FullDisk => !cluster.setup.components.is_empty() || !machine.has_started(),
            _ => false,
        };
        let calls = [IoCalls::Syncs, IoCalls::Writes, IoCalls::All][fastrand::usize(..3)];
        let mut affected = at..at + 1;
        match fault {
            Fault::Kill => machine.stop(Signal::KILL),
            Fault::Terminate => machine.signal(Signal::TERM),
            Fault::Pause => machine.signal(Signal::STOP),
            Fault::Restart => {
                machine.stop(Signal::KILL);
                // Startup can fail if the disk has a fault.
                machine.may_exit |= !self.is_usable(at);
                cluster.supervise(at);
            }
            Fault::Isolate => network.isolate(at),
            Fault::DropIncoming => network.set(LinkQuality::DOWN, |_, to| to == at),
            Fault::DropOutgoing => network.set(LinkQuality::DOWN, |from, _| from == at),
            Fault::CutOneLink => network.set(LinkQuality::DOWN, |from, to| {
                [(at, neighbour), (neighbour, at)].contains(&(from, to))
            }),
            Fault::SlowLinks => network.set(SLOW, |from, to| from == at || to == at),
            Fault::FullDisk => machine.disk.fill(0),
            Fault::StalledDisk => machine.disk.stall(calls),
            Fault::DiskErrors => machine.disk.fail(calls),
            Fault::BusyProcessors => return occupy_processors(),
            Fault::PowerCut | Fault::PowerCutOfAll | Fault::KillAll => {
                affected = if fault == Fault::PowerCut { affected } else { all };
                let machines = &mut cluster.machines[affected.clone()];
                // Pause all members first, so that none of them sees another one die.
                machines.iter_mut().for_each(|machine| machine.signal(Signal::STOP));
                for machine in machines {
                    if fault == Fault::KillAll {
                        machine.stop(Signal::KILL);
                    } else {
                        machine.cut_power();
                    }
                }
            }
            Fault::KillDatabase | Fault::PauseDatabase => {
                affected = all;
                match cluster.database.as_mut().filter(|_| !self.has(Fault::KillDatabase)) {
                    Some(database) if fault == Fault::KillDatabase => database.kill(),
                    Some(database) => database.freeze(),
                    None => {}
                }
            }
        }
        self.0.extend(affected.map(|at| (fault, at)));
    }

    /// Whether a machine's process and disk are free of faults, so that the operator can work on
    /// it.
    pub(crate) fn is_usable(&self, machine: usize) -> bool {
        use Fault::{CutOneLink, DropIncoming, DropOutgoing, Isolate, SlowLinks};
        let network_faults = [Isolate, DropIncoming, DropOutgoing, CutOneLink, SlowLinks];
        self.0.iter().all(|(fault, at)| *at != machine || network_faults.contains(fault))
    }

    /// Whether a majority of the voters are neither affected by a fault nor listed in `changing`.
    pub(crate) fn has_healthy_quorum(&self, cluster: &Cluster, changing: &[usize]) -> bool {
        let mut voters = cluster.with_role(Role::Voter);
        let count = voters.len();
        voters.retain(|at| {
            !changing.contains(at) && self.0.iter().all(|(_, affected)| affected != at)
        });
        voters.len() > count / 2
    }

    /// Checks that a cluster with a healthy quorum keeps serving clients.
    pub(crate) fn check_liveness(&self, cluster: &mut Cluster, changing: &[usize]) {
        use Fault::{Isolate, Kill, Pause, PowerCut, Restart, Terminate};
        // etcd and earlier releases guarantee less. For example, their leader does not step down
        // when its disk stalls.
        if !cluster.not_upgraded().is_empty() {
            let is_clean_failure =
                |fault| [Isolate, Kill, Pause, PowerCut, Restart].contains(&fault);
            if self.0.iter().all(|(fault, _)| is_clean_failure(*fault)) {
                cluster.command_clients("progress");
            }
            return;
        }
        // The Go client does not fail over from a paused member, so some calls may keep failing.
        let may_block_clients = self.has(Pause) && !cluster.setup.has_proxy;
        cluster.command_clients(if may_block_clients { "progress" } else { "served" });
        let mut alive = cluster.members();
        alive.retain(|&at| {
            let is_stopping = changing.contains(&at) || self.0.contains(&(Terminate, at));
            !is_stopping && !self.0.contains(&(Pause, at)) && cluster.machines[at].has_started()
        });
        cluster.command_clients(&format!("probe {}", cluster.urls(&alive)));
    }

    pub(crate) fn heal(self, cluster: &mut Cluster) {
        cluster.network.set(LinkQuality::PERFECT, |_, _| true);
        match &mut cluster.database {
            Some(database) if self.has(Fault::KillDatabase) => database.restart(),
            Some(database) => database.thaw(),
            None => {}
        }
        for machine in &mut cluster.machines {
            machine.heal_disk();
            machine.signal(Signal::CONT);
        }
        for (_, at) in self.0.iter().filter(|(fault, _)| *fault == Fault::Terminate) {
            cluster.machines[*at].stop(Signal::TERM);
        }
    }

    fn has(&self, fault: Fault) -> bool {
        self.0.iter().any(|(active, _)| *active == fault)
    }
}

fn occupy_processors() {
    let end = Instant::now() + BUSY_TIME;
    for _ in 0..2 * thread::available_parallelism().map_or(1, usize::from) {
        thread::spawn(move || {
            while Instant::now() < end {
                hint::spin_loop();
            }
        });
    }
}
