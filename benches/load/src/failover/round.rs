//! Runs one round of the failover benchmark: starts a cluster, applies load, injects a fault, and
//! waits for the recovery.

use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::thread;
use std::time::Duration;

use integration::{Client, Cluster, Consistency, WAIT_MAX, eventually};
use nemesis::SimulatedNetwork;

use super::clients::{FailoverClients, TIMEOUT, key};
use super::fault::Fault;
use super::history::{ClientImpact, LatencyPoint};
use crate::contender::Contender;
use crate::wire::BenchError;

/// The minimum time that the workload runs before the fault.
const WARMUP: Duration = Duration::from_millis(500);

/// The default heartbeat interval. The fault is injected at a random point within it.
const HEARTBEAT: Duration = Duration::from_millis(100);

/// How long a round waits for a new leader if the fault does not necessarily cause an election.
const OBSERVATION_PERIOD: Duration = Duration::from_secs(5);

/// The maximum duration of a round after the fault. It is longer than an election plus a client
/// timeout.
pub(super) const RECOVERY_MAX: Duration = Duration::from_secs(15);

/// The approximate duration of a round in which etcd waits for its timeouts. The starts of
/// concurrent rounds are spread over this time.
const SLOW_ROUND: Duration = Duration::from_secs(9);

/// The parameters of one round.
#[derive(Clone, Copy, Debug)]
pub(super) struct RoundSetup<'a> {
    pub(super) contender: &'a Contender,
    pub(super) members: usize,
    pub(super) fault: Fault,
    /// A number that differs between concurrent rounds. It selects the round's network addresses.
    pub(super) slot: usize,
    pub(super) interrupted: &'a AtomicBool,
}

/// The result of a round.
#[derive(Clone, Debug, Default)]
pub(super) struct RoundResult {
    /// The effect on the clients of the healthy members.
    pub(super) survivors: ClientImpact,
    /// The effect on the clients of the faulty member.
    pub(super) victim: ClientImpact,
    /// The time from the fault until a surviving member reported a new leader.
    pub(super) new_leader: Option<Duration>,
    /// Whether the round was aborted because it reached [`RECOVERY_MAX`].
    pub(super) is_unrecovered: bool,
    /// A message for each key that has a wrong version or cannot be read.
    pub(super) violations: Vec<String>,
    /// The request latencies of the healthy members' clients.
    pub(super) latencies: Vec<LatencyPoint>,
}

impl RoundSetup<'_> {
    /// Runs the round. Its processes, data and networks are cleaned up afterwards, even after a
    /// panic.
    pub(super) fn run(self) -> Result<RoundResult, BenchError> {
        // Variables are dropped in reverse order: first `strace`, then the members, then their
        // networks.
        let link = self.fault.create_networks(self.slot, self.members)?;
        let mut cluster = self.prepare(link.as_ref());
        cluster.start_all();
        let (leader, leader_id) = self.wait_until_connected(&mut cluster)?;
        let offset = if self.fault.targets_leader() { 0 } else { fastrand::usize(1..self.members) };
        let position = (leader + offset) % self.members;

        let mut clients = FailoverClients::connect(&cluster.endpoints(), position, leader_id)?;
        let due = WARMUP + HEARTBEAT.mul_f64(fastrand::f64());
        self.load_until(&mut clients, due, |_| Ok(false))?;
        if clients.new_leader().is_some() {
            return Err(BenchError("the leader changed before the fault".to_owned()));
        }
        let mut fault = clients.now();
        let mut active_fault =
            self.fault.inject(&mut cluster.members[position], position, link.as_ref());
        if self.fault.is_stall() {
            if !self.load_until(&mut clients, fault + OBSERVATION_PERIOD, |_| {
                active_fault.is_active()
            })? {
                return Err(BenchError(format!(
                    "strace has not attached within {OBSERVATION_PERIOD:?}"
                )));
            }
            fault = clients.now();
        }
        let has_recovered = self.load_until(&mut clients, fault + RECOVERY_MAX, |clients| {
            let may_stay = self.fault.is_stall() || !self.fault.targets_leader();
            let recovered = clients.new_leader().or(may_stay.then_some(fault + OBSERVATION_PERIOD));
            Ok(recovered.is_some_and(|at| clients.survivors().all(|client| client.is_stable(at))))
        })?;

        let end = clients.now();
        let mut round = RoundResult::default();
        for history in clients.survivors() {
            round.survivors.add(history, fault, end);
            round.latencies.extend(history.latencies(fault));
        }
        for history in clients.of_member(position) {
            round.victim.add(history, fault, end);
        }
        round.new_leader = clients.new_leader().map(|at| at.saturating_sub(fault));
        round.is_unrecovered = !has_recovered;
        let survivor = &cluster.members[(position + 1) % self.members];
        round.violations = self.check_versions(&clients, &survivor.client_url);
        Ok(round)
    }

    /// Prepares a cluster in the networks of `link`, without starting it.
    pub(super) fn prepare(self, link: Option<&SimulatedNetwork>) -> Cluster {
        let networks = link.map_or(&[][..], SimulatedNetwork::namespaces);
        let flags: Vec<&str> = self.contender.flags.iter().map(String::as_str).collect();
        Cluster::prepare_in_networks(networks, &self.contender.server, self.members, &flags)
    }

    /// Waits until all members agree on a leader and are connected to each other. Returns the
    /// leader's position and member ID.
    pub(super) fn wait_until_connected(
        self,
        cluster: &mut Cluster,
    ) -> Result<(usize, u64), BenchError> {
        eventually(WAIT_MAX, "connections between all members", || {
            if let Err(interrupted) = check_signals(self.interrupted) {
                return Ok(Err(interrupted));
            }
            for member in &cluster.members {
                let (_, metrics_text) =
                    member.client().http_get("metrics").map_err(|why| why.to_string())?;
                if active_peers(&metrics_text) < self.members - 1 {
                    return Err(format!("{} lacks a connection", member.name));
                }
            }
            let leader = cluster.leader();
            Ok(Ok((leader, cluster.member_id(leader))))
        })
    }

    /// Runs the workload until `condition` holds or the time `limit` is reached. Returns whether
    /// the condition holds.
    fn load_until(
        self,
        clients: &mut FailoverClients,
        limit: Duration,
        mut condition: impl FnMut(&FailoverClients) -> Result<bool, BenchError>,
    ) -> Result<bool, BenchError> {
        while clients.now() < limit {
            check_signals(self.interrupted)?;
            if condition(clients)? {
                return Ok(true);
            }
            clients.step()?;
        }
        Ok(false)
    }

    /// Reads each writer's key from `url`, and reports those whose version shows that a put was
    /// lost or applied twice.
    fn check_versions(self, clients: &FailoverClients, url: &str) -> Vec<String> {
        let mut reader = Client::with_timeout(vec![url.to_owned()], TIMEOUT);
        let mut violations = Vec::new();
        for member in 0..self.members {
            let key = key(member);
            let possible = clients.of_member(member)[0].possible_versions();
            let version = match reader.get(&key, Consistency::Linearizable) {
                Ok(record) => record.map_or(0, |record| record.version),
                Err(failure) => {
                    violations.push(format!("{key} cannot be read: {failure}"));
                    break;
                }
            };
            if !possible.contains(&version) {
                violations.push(format!("{key} has version {version}, not one of {possible:?}"));
            }
        }
        violations
    }
}

/// Runs rounds on `slots` threads with staggered starts. Calls `run` with each round's number and
/// slot.
pub(super) fn run_staggered(
    rounds: usize,
    slots: usize,
    interrupted: &AtomicBool,
    run: impl Fn(usize, usize) + Sync,
) {
    let started = AtomicUsize::new(0);
    let work = |slot: usize| {
        thread::sleep(SLOW_ROUND.mul_f64(slot as f64 / slots as f64));
        while !interrupted.load(Ordering::Relaxed) {
            let number = started.fetch_add(1, Ordering::Relaxed);
            if number >= rounds {
                break;
            }
            run(number, slot);
        }
    };
    thread::scope(|scope| {
        let work = &work;
        for slot in 0..slots {
            scope.spawn(move || work(slot));
        }
    });
}

pub(super) fn check_signals(interrupted: &AtomicBool) -> Result<(), BenchError> {
    if interrupted.load(Ordering::Relaxed) {
        return Err(BenchError("interrupted by a signal".to_owned()));
    }
    Ok(())
}

/// Returns the number of peers that a member is connected to, according to its `/metrics` response.
fn active_peers(metrics_text: &str) -> usize {
    let lines = metrics_text.lines().filter(|line| line.starts_with("etcd_network_active_peers{"));
    let values = lines.filter_map(|line| line.rsplit_once(' ')?.1.parse::<f64>().ok());
    values.filter(|value| *value > 0.0).count()
}

#[cfg(test)]
mod tests {
    use super::active_peers;

    #[test]
    fn only_connected_peers_are_counted() {
        let metrics_text = "# TYPE etcd_network_active_peers gauge\n\
            etcd_network_active_peers{Local=\"a\",Remote=\"b\"} 1\n\
            etcd_network_active_peers{Local=\"a\",Remote=\"c\"} 0\n\
            etcd_network_known_peers{Local=\"a\",Remote=\"c\"} 1\n";
        assert_eq!((active_peers(metrics_text), active_peers("")), (1, 0));
    }
}
