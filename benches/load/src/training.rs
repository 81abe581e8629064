//! Sends the usual loads to a server that records a profile for the compiler.
//!
//! The compiler optimizes code that never runs here for size. So the loads also cover what no
//! target measures: TLS, users, watchers, leases, JSON, snapshots and restarts.

use std::time::Duration;

use clap::Args;
use integration::{Cluster, Dialer, Member, PATIENCE, Workload, eventually};
use tls::{Connector, Settings};

use crate::closed::Amount;
use crate::fill::fill;
use crate::growth::snapshot_seconds;
use crate::lease::keep_alives;
use crate::ordinary::{self, Destination};
use crate::outcome::Outcome;
use crate::pool::Pool;
use crate::request::{Load, PAGE_CLIENTS, PAGE_LEN, VALUE_BYTES};
use crate::runner::attempt;
use crate::side::{Side, Tested, leader_first};
use crate::targets::loads::{CLIENTS, CONNECTIONS, KEYS, LARGE_VALUE_BYTES};
use crate::upkeep::{Steady, Upkeep, upkeep};
use crate::users;
use crate::watch::{Watching, watch};
use crate::wire::Broken;

/// The clients of a moderate load.
const FEW_CLIENTS: usize = 16;

/// The writers of the control plane. Each sends ten requests a second.
const WRITERS: usize = 20;

/// Sends the usual loads to a server that records a profile for the compiler, in about a minute.
#[derive(Args, Debug)]
pub struct Train {
    #[command(flatten)]
    tested: Tested,
    /// Only check that each load works.
    #[arg(long)]
    quick: bool,
}

impl Train {
    /// Runs all loads. Each failure is an error.
    pub fn run(&self) -> Result<bool, Broken> {
        let training = if self.quick { Training::QUICK } else { Training::USUAL };
        training.run(&self.tested.side()?).map(|()| true)
    }
}

/// The size of the training.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
struct Training {
    keys: usize,
    /// The clients of a full load. There are as many leases and watchers.
    clients: usize,
    /// Puts per second during a compaction and a defragmentation.
    steady_puts: u32,
    /// The duration of each load.
    time: Duration,
    /// The requests of the loads that are counted instead.
    requests: usize,
}

impl Training {
    /// Enough for a profile. The keys do not fit into a memtable, so files are written and merged.
    const USUAL: Self = Self {
        keys: KEYS,
        clients: CLIENTS,
        steady_puts: 1_000,
        time: Duration::from_secs(1),
        requests: 2_000,
    };

    /// Enough to show that each load works.
    const QUICK: Self = Self {
        keys: 2 * PAGE_LEN,
        clients: CONNECTIONS,
        steady_puts: 50,
        time: Duration::from_millis(200),
        requests: 10,
    };

    /// Runs all loads. Members get SIGTERM, because they write their profiles when they exit.
    ///
    /// # Errors
    ///
    /// If a member does not start or stop, or a load keeps failing.
    fn run(self, side: &Side) -> Result<(), Broken> {
        attempt(|| {
            for members in [1, 3] {
                let mut cluster = side.start(members);
                self.send_loads(&mut cluster)?;
                stop(&mut cluster.members)?;
                cluster.start_all();
                self.send_as_user(&mut cluster)?;
                stop(&mut cluster.members)?;
            }
            self.run_control_plane(side)
        })
    }

    fn send_loads(self, cluster: &mut Cluster) -> Result<(), Broken> {
        let (Self { keys, clients, time, .. }, value_bytes) = (self, VALUE_BYTES);
        let endpoints = leader_first(cluster);
        let pool = || Pool::open(&endpoints, CONNECTIONS);
        eventually(PATIENCE, "writing keys", || fill(&mut pool()?, 0, keys, value_bytes, &[]));
        let to =
            Destination { endpoints: endpoints.clone(), connections: CONNECTIONS, token: None };
        self.send(&to, Load::Page { keys, limit: PAGE_LEN }, PAGE_CLIENTS);
        self.send(&to, Load::Range { keys }, 1);
        for clients in [1, FEW_CLIENTS, clients] {
            self.send(&to, Load::Put { keys, value_bytes }, clients);
            self.send(&to, Load::Get { keys, serializable: false }, clients);
            self.send(&to, Load::Txn { keys, value_bytes: LARGE_VALUE_BYTES }, clients);
        }
        self.send(&to, Load::Get { keys, serializable: true }, FEW_CLIENTS);
        for (watchers, streams) in [(1, 1), (clients, CONNECTIONS)] {
            let (per_second, warmup, measured) = (None, Duration::ZERO, time);
            let watching =
                Watching { watchers, streams, per_second, value_bytes, warmup, measured };
            succeed("watchers", || watch(&mut pool()?, watching, &[]));
        }
        // This load cannot be repeated, because its leases have fixed ids.
        keep_alives(&mut pool()?, clients, self.amount(clients), &[])?.require_success()?;
        eventually(PATIENCE, "calls in JSON", || self.send_json(&endpoints[0]));
        eventually(PATIENCE, "a snapshot", || snapshot_seconds(&mut pool()?));
        let steady = Steady { per_second: self.steady_puts, keys, value_bytes, phase: time };
        succeed("puts beside maintenance", || {
            let Upkeep { mut calm, compaction, defragment, .. } =
                upkeep(&mut pool()?, steady, endpoints.len(), &[])?;
            calm.outcome.merge(compaction.outcome);
            calm.outcome.merge(defragment.outcome);
            Ok(calm.outcome)
        });
        Ok(())
    }

    fn send_as_user(self, cluster: &mut Cluster) -> Result<(), Broken> {
        let endpoints = leader_first(cluster);
        let mut pool = Pool::open(&endpoints, 1)?;
        cluster.user = Some(users::enable(&mut pool)?);
        let token = Some(users::token(&mut pool, users::CLIENT)?);
        let to = Destination { endpoints, connections: CONNECTIONS, token };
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

    /// Runs the calls of Kubernetes with TLS. One member is stopped meanwhile, and catches up.
    fn run_control_plane(self, side: &Side) -> Result<(), Broken> {
        let flags = ["--auto-tls", "--peer-auto-tls"];
        let settings = Settings { trusts_any_server: true, ..Settings::default() };
        let connector = Connector::new(&settings, &[b"h2"]);
        let dialer = Dialer::new(move |endpoint| {
            let connector = connector.clone();
            async move { endpoint.connect_with_connector(connector).await }
        });
        let mut cluster = Cluster::prepare_secured(&side.server, 3, &flags);
        cluster.secure_clients(&dialer, Vec::new());
        cluster.start_all();
        let workload = Workload::start(&mut cluster, None, WRITERS);
        workload.wait_for_more(self.requests);
        stop(&mut cluster.members[..1])?;
        workload.hurry(self.requests);
        cluster.start_all();
        workload.finish(&mut cluster);
        stop(&mut cluster.members)
    }

    fn send(self, destination: &Destination, load: Load, clients: usize) {
        let amount = self.amount(clients);
        succeed(&format!("{load:?}"), || ordinary::run(destination, load, amount, &[]));
    }

    fn amount(self, clients: usize) -> Amount {
        Amount { clients, warmup: Duration::ZERO, measured: self.time }
    }
}

/// Repeats a load until it has answers and no failure. An election can spoil a run.
fn succeed(what: &str, load: impl Fn() -> Result<Outcome, Broken>) {
    eventually(PATIENCE, what, || match load()? {
        Outcome { failure: Some(reason), .. } => Err(Broken(reason)),
        Outcome { answered: 0, answered_ever: 0, .. } => {
            Err(Broken("no request was answered".to_owned()))
        }
        _ => Ok(()),
    });
}

fn stop(members: &mut [Member]) -> Result<(), Broken> {
    for member in members {
        let status = member.terminate();
        if !status.success() {
            return Err(Broken(format!("a member has ended with {status}")));
        }
    }
    Ok(())
}
