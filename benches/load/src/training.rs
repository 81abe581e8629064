//! The training workload for profile-guided optimization (PGO). It runs against an instrumented
//! server, which records a profile for the compiler.
//!
//! The compiler optimizes code that never runs here for size. So the workloads also cover features
//! that have no performance target: TLS, authentication, watches, leases, JSON, snapshots and
//! restarts.

use std::time::Duration;

use clap::Args;
use integration::{Cluster, Dialer, Member, WAIT_MAX, Workload, eventually};
use tls::{Connector, Settings};

use crate::closed_loop::LoadParams;
use crate::contender::{Contender, TestedServer, leader_first, pids};
use crate::fill::fill;
use crate::growth::snapshot_seconds;
use crate::lease::run_keep_alives;
use crate::maintenance::{MaintenanceResults, SteadyPuts, run_maintenance};
use crate::outcome::LoadOutcome;
use crate::pool::Pool;
use crate::rates::loads::{RateLoad, WatchedCluster};
use crate::request::{Load, PAGE_CLIENTS, PAGE_LEN, VALUE_BYTES};
use crate::runner::catch_panic;
use crate::targets::loads::{CLIENTS, CONNECTIONS, KEYS, LARGE_VALUE_BYTES};
use crate::tonic_client::{self, Destination};
use crate::users;
use crate::watch::{WatchParams, watch};
use crate::wire::BenchError;

/// The number of clients in a moderate workload.
const FEW_CLIENTS: usize = 16;

/// The workloads at low rates run this many times as long as the others.
const LOW_RATE_FACTOR: u32 = 5;

/// The number of writers in the Kubernetes workload. Each sends ten requests per second.
const WRITERS: usize = 20;

/// Sends the usual loads to a server that records a profile for the compiler, in a few minutes.
#[derive(Args, Debug)]
pub struct TrainCommand {
    #[command(flatten)]
    tested: TestedServer,
    /// Only check that each load works.
    #[arg(long)]
    quick: bool,
}

impl TrainCommand {
    /// Runs all workloads, and returns an error if any of them fails.
    pub fn run(&self) -> Result<bool, BenchError> {
        let training = if self.quick { TrainingPlan::QUICK } else { TrainingPlan::DEFAULT };
        training.run(&self.tested.contender()?).map(|()| true)
    }
}

/// The size of the training workloads.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
struct TrainingPlan {
    keys: usize,
    /// The number of clients in a saturating workload, which is also the number of leases and
    /// watchers.
    clients: usize,
    /// Puts per second during a compaction and a defragmentation.
    steady_puts: u32,
    /// The duration of each timed workload.
    time: Duration,
    /// The number of requests in each workload that is not timed.
    requests: usize,
}

impl TrainingPlan {
    /// Large enough for a profile. The keys do not fit into a memtable, so the storage engine
    /// flushes and merges files.
    const DEFAULT: Self = Self {
        keys: KEYS,
        clients: CLIENTS,
        steady_puts: 1_000,
        time: Duration::from_secs(1),
        requests: 2_000,
    };

    /// Just large enough to show that each workload works.
    const QUICK: Self = Self {
        keys: 2 * PAGE_LEN,
        clients: CONNECTIONS,
        steady_puts: 50,
        time: Duration::from_millis(200),
        requests: 10,
    };

    /// Runs all workloads. Members are stopped with SIGTERM, because they write their profiles when
    /// they exit.
    ///
    /// # Errors
    ///
    /// Fails if a member does not start or stop, or if a workload keeps failing.
    fn run(self, contender: &Contender) -> Result<(), BenchError> {
        catch_panic(|| {
            for members in [1, 3] {
                let mut cluster = contender.start(members);
                self.send_loads(&mut cluster)?;
                stop(&mut cluster.members)?;
                cluster.start_all();
                self.send_as_user(&mut cluster)?;
                stop(&mut cluster.members)?;
            }
            self.run_control_plane(contender)
        })
    }

    fn send_loads(self, cluster: &mut Cluster) -> Result<(), BenchError> {
        let Self { keys, clients, time, .. } = self;
        let value_bytes = VALUE_BYTES;
        let endpoints = leader_first(cluster);
        let pool = || Pool::open(&endpoints, CONNECTIONS);
        eventually(WAIT_MAX, "writing keys", || fill(&mut pool()?, 0, keys, value_bytes, &[]));
        let to = Destination::new(endpoints.clone(), CONNECTIONS);
        // At these rates, a member runs other code than under load, and all of it is cold.
        let destination = Destination::new(endpoints.clone(), endpoints.len());
        let watched = WatchedCluster { destination, pids: pids(cluster), keys };
        for load in [RateLoad::Puts250, RateLoad::Gets1000, RateLoad::Updates] {
            eventually(WAIT_MAX, "a low rate", || watched.measure(load, LOW_RATE_FACTOR * time));
        }
        self.send(&to, Load::Page { keys, limit: PAGE_LEN }, PAGE_CLIENTS);
        self.send(&to, Load::Range { keys }, 1);
        for clients in [1, FEW_CLIENTS, clients] {
            self.send(&to, Load::Put { keys, value_bytes }, clients);
            self.send(&to, Load::Get { keys, serializable: false }, clients);
            self.send(&to, Load::Txn { keys, value_bytes: LARGE_VALUE_BYTES }, clients);
        }
        self.send(&to, Load::Get { keys, serializable: true }, FEW_CLIENTS);
        for (watchers, streams) in [(1, 1), (clients, CONNECTIONS)] {
            let per_second = None;
            let warmup = Duration::ZERO;
            let measured = time;
            let params =
                WatchParams { watchers, streams, per_second, value_bytes, warmup, measured };
            retry_until_clean("watchers", || watch(&mut pool()?, params, &[]));
        }
        // This workload cannot be retried, because its leases have fixed IDs.
        run_keep_alives(&mut pool()?, clients, self.params(clients), &[])?.require_success()?;
        eventually(WAIT_MAX, "calls in JSON", || self.send_json(&endpoints[0]));
        eventually(WAIT_MAX, "a snapshot", || snapshot_seconds(&mut pool()?));
        let steady =
            SteadyPuts { per_second: self.steady_puts, keys, value_bytes, phase_min: time };
        retry_until_clean("puts beside maintenance", || {
            let MaintenanceResults { mut baseline, compaction, defragment, .. } =
                run_maintenance(&mut pool()?, steady, endpoints.len(), &[])?;
            baseline.outcome.merge(compaction.outcome);
            baseline.outcome.merge(defragment.outcome);
            Ok(baseline.outcome)
        });
        Ok(())
    }

    fn send_as_user(self, cluster: &mut Cluster) -> Result<(), BenchError> {
        let endpoints = leader_first(cluster);
        let mut pool = Pool::open(&endpoints, 1)?;
        cluster.user = Some(users::enable(&mut pool)?);
        let token = Some(users::token(&mut pool, users::CLIENT)?);
        let to = Destination { token, ..Destination::new(endpoints, CONNECTIONS) };
        self.send(&to, Load::Mix { keys: self.keys, value_bytes: VALUE_BYTES }, FEW_CLIENTS);
        Ok(())
    }

    fn send_json(self, endpoint: &str) -> Result<(), ureq::Error> {
        let agent = ureq::Agent::config_builder().proxy(None).build().new_agent();
        let calls =
            [("put", r#"{"key":"a2V5","value":"dmFsdWU="}"#), ("range", r#"{"key":"a2V5"}"#)];
        for (call, body) in calls.into_iter().cycle().take(self.requests) {
            agent.post(format!("{endpoint}/v3/kv/{call}")).send(body)?.body_mut().read_to_vec()?;
        }
        Ok(())
    }

    /// Runs a Kubernetes workload over TLS. One member is stopped during it, and then catches up.
    fn run_control_plane(self, contender: &Contender) -> Result<(), BenchError> {
        let flags = ["--auto-tls", "--peer-auto-tls"];
        let settings = Settings { trusts_any_server: true, ..Settings::default() };
        let connector = Connector::new(&settings, &[b"h2"]);
        let dialer = Dialer::new(move |endpoint| {
            let connector = connector.clone();
            async move { endpoint.connect_with_connector(connector).await }
        });
        let mut cluster = Cluster::prepare_secured(&contender.server, 3, &flags);
        cluster.secure_clients(&dialer, Vec::new());
        cluster.start_all();
        let workload = Workload::start(&mut cluster, None, WRITERS);
        workload.wait_for_more(self.requests);
        stop(&mut cluster.members[..1])?;
        workload.write_burst(self.requests);
        cluster.start_all();
        workload.finish(&mut cluster);
        stop(&mut cluster.members)
    }

    fn send(self, destination: &Destination, load: Load, clients: usize) {
        let params = self.params(clients);
        retry_until_clean(&format!("{load:?}"), || {
            tonic_client::run(destination, load, params, &[])
        });
    }

    fn params(self, clients: usize) -> LoadParams {
        LoadParams { clients, warmup: Duration::ZERO, measured: self.time }
    }
}

/// Retries a workload until it gets responses and no errors. A leader election can make a run fail.
fn retry_until_clean(what: &str, load: impl Fn() -> Result<LoadOutcome, BenchError>) {
    eventually(WAIT_MAX, what, || match load()? {
        LoadOutcome { last_failure: Some(reason), .. } => Err(BenchError(reason)),
        LoadOutcome { responses: 0, total_responses: 0, .. } => {
            Err(BenchError("no request was answered".to_owned()))
        }
        _ => Ok(()),
    });
}

fn stop(members: &mut [Member]) -> Result<(), BenchError> {
    for member in members {
        let status = member.terminate();
        if !status.success() {
            return Err(BenchError(format!("a member has ended with {status}")));
        }
    }
    Ok(())
}
