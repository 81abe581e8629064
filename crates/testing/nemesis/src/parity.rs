//! Compares how often applications with default client settings fail on etcd and on etcdd.
//!
//! Each trial injects one fault into a new three-member cluster, while all applications run
//! concurrently (`integration/clients/nemesis/parity.go`). Unauthenticated clients need a separate
//! cluster. A trial produces a table, and each cell counts the failures of one case. Some cells
//! depend on chance, so trials are repeated as long as there is a cell in which etcdd has done
//! worse every time.

mod api_server;
mod fault;

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::process::ExitCode;
use std::time::Duration;
use std::{fs, iter, process, thread};

use clap::{Args, ValueEnum};
use parking_lot::Mutex;
use serde_json::Value;
use tempfile::TempDir;

use self::api_server::ApiServer;
use self::fault::ParityFault;
use crate::cluster::Cluster;
use crate::plan::{Pacing, Security, Setup, SetupKind, Traffic};
use crate::run::isolated_in;

/// etcdd fails a cell if it does worse than etcd in this many trials in a row. With about a hundred
/// cells that depend on chance, a false alarm happens once in hundreds of runs.
const TRIALS_MAX: usize = 10;

/// How long the applications run before and after the fault.
const SETTLE_TIME: Duration = Duration::from_secs(2);

/// The file to which a trial writes its table.
const OUTCOMES: &str = "outcomes.json";

/// Compares applications with default settings on etcd and on etcdd, under fixed faults
#[derive(Args, Clone)]
pub(crate) struct Parity {
    /// The faults, separated by commas; all by default
    #[arg(long, value_delimiter = ',')]
    faults: Vec<ParityFault>,
    /// The applications
    #[arg(long, value_delimiter = ',', default_value = "anonymous,authenticated")]
    clients: Vec<Clients>,
    /// The least number of trials for each fault
    #[arg(long, default_value_t = 1)]
    trials: usize,
    /// Runs one trial in the present namespaces and directory
    #[arg(long, hide = true)]
    pub(crate) trial_of: Option<ServerKind>,
}

#[derive(Clone, Copy, Debug, Eq, PartialEq, ValueEnum)]
enum Clients {
    /// Go clients without a login
    Anonymous,
    /// Go clients with a password or a certificate
    Authenticated,
    /// A kube-apiserver with one endpoint
    Kubernetes,
}

#[derive(Clone, Copy, Debug, Eq, PartialEq, ValueEnum)]
pub(crate) enum ServerKind {
    Etcdd,
    Etcd,
}

/// The failure count and the total count in one cell of the table.
#[derive(Default)]
struct Tally {
    failed: u64,
    total: u64,
}

impl Parity {
    /// Runs the comparison on `jobs` pairs of clusters at a time.
    pub(crate) fn run(&self, bin_dir: &Path, jobs: u8) -> ExitCode {
        let faults =
            if self.faults.is_empty() { ParityFault::value_variants() } else { &self.faults };
        let cases = faults.iter().flat_map(|fault| self.clients.iter().map(|it| (*fault, *it)));
        let cases = Mutex::new(cases);
        let job = || -> usize {
            let cases = iter::from_fn(|| cases.lock().next());
            cases.map(|(fault, clients)| self.compare(bin_dir, fault, clients)).sum()
        };
        let worse: usize = thread::scope(|scope| {
            let jobs: Vec<_> = (0..jobs).map(|_| scope.spawn(job)).collect();
            jobs.into_iter().map(|job| job.join().expect("a trial has failed")).sum()
        });
        println!("etcdd reproducibly fails more than etcd in {worse} cells");
        if worse == 0 { ExitCode::SUCCESS } else { ExitCode::FAILURE }
    }

    /// Runs one trial in this process, and exits.
    pub(crate) fn run_trial(&self, server: ServerKind, bin_dir: &Path) -> ! {
        let fault = self.faults[0];
        let clients = self.clients[0];
        let kind = if server == ServerKind::Etcd { SetupKind::Etcd } else { SetupKind::Raft };
        let security =
            if clients == Clients::Authenticated { Security::TlsAndUsers } else { Security::Off };
        let setup = Setup {
            kind,
            voters: 3,
            replicas: 0,
            has_proxy: false,
            security,
            components: &[],
            traffic: Traffic::Own,
        };
        let mut cluster = Cluster::new(setup, fastrand::u64(..), Pacing::Fixed, bin_dir);
        // Hundreds of clients share the CPUs with the members, so password hashing must be cheap.
        cluster.flags = &["--bcrypt-cost=4"];
        cluster.bootstrap();
        let members = fault.members_by_target(&mut cluster);
        let api_server =
            (clients == Clients::Kubernetes).then(|| ApiServer::start(&cluster, members[0]));
        if api_server.is_none() {
            cluster.command_clients(&format!("applications {}", cluster.urls(&members)));
        }
        thread::sleep(SETTLE_TIME);
        fault.inject(&mut cluster, &members);
        cluster.wait_until_healthy();
        thread::sleep(SETTLE_TIME);
        let outcomes =
            api_server.map_or_else(|| cluster.command_clients("outcomes"), ApiServer::outcomes);
        fs::write(OUTCOMES, outcomes).expect("the directory is writable");
        cluster.kill_all();
        process::exit(0)
    }

    /// Compares both servers under one fault, and prints the cells with failures. Returns the
    /// number of cells in which etcdd did worse in every trial.
    fn compare(&self, bin_dir: &Path, fault: ParityFault, clients: Clients) -> usize {
        let mut sums = BTreeMap::<String, [Tally; 2]>::new();
        let mut trials = 0;
        let mut passed = BTreeSet::new();
        while trials < self.trials.max(1) || passed.len() < sums.len() && trials < TRIALS_MAX {
            // Run both servers concurrently, so that noise on the host affects them equally.
            let [ours, theirs] = thread::scope(|scope| {
                let run = |one| scope.spawn(move || spawn_trial(bin_dir, one, fault, clients));
                [ServerKind::Etcdd, ServerKind::Etcd]
                    .map(run)
                    .map(|it| it.join().expect("a trial has failed"))
            });
            for (cell, ours) in ours.as_object().expect("the outcomes are a map") {
                let tallies = [ours, &theirs[cell]].map(Tally::of);
                passed.extend((tallies[0].failed <= tallies[1].failed).then(|| cell.clone()));
                for (sum, tally) in sums.entry(cell.clone()).or_default().iter_mut().zip(tallies) {
                    sum.failed += tally.failed;
                    sum.total += tally.total;
                }
            }
            trials += 1;
        }
        let mut table = format!(
            "\n{}, {}: {} cells, {trials} trials; failures on etcdd, and on etcd\n",
            name(&fault),
            name(&clients),
            sums.len()
        );
        for (cell, [ours, theirs]) in sums.iter().filter(|(_, it)| it[0].failed + it[1].failed > 0)
        {
            let verdict = if passed.contains(cell) { "" } else { "  WORSE" };
            let [ours, theirs] = [ours, theirs].map(|it| format!("{}/{}", it.failed, it.total));
            table += &format!("{ours:>9} {theirs:>9}  {cell}{verdict}\n");
        }
        print!("{table}");
        sums.len() - passed.len()
    }
}

impl Tally {
    fn of(cell: &Value) -> Self {
        let [failed, total] =
            ["failed", "total"].map(|it| cell[it].as_u64().expect("it is a count"));
        Self { failed, total }
    }
}

fn spawn_trial(bin_dir: &Path, server: ServerKind, fault: ParityFault, clients: Clients) -> Value {
    let directory = TempDir::with_prefix("etcdd-parity-").expect("it is created");
    let mut command = isolated_in(directory.path());
    command.arg(bin_dir.join("etcdd-nemesis")).args(["parity", "--trial-of", &name(&server)]);
    command.args(["--faults", &name(&fault), "--clients", &name(&clients)]);
    let status = command.status().expect("unshare has run before");
    assert!(status.success(), "{fault:?} on {server:?}: see {}", directory.keep().display());
    let outcomes = fs::read(directory.path().join(OUTCOMES)).expect("the trial has written them");
    serde_json::from_slice(&outcomes).expect("the outcomes are JSON")
}

fn name(value: &impl ValueEnum) -> String {
    value.to_possible_value().expect("no value is hidden").get_name().to_owned()
}
