//! How a script's requests reach etcdd: directly, through its gRPC proxy, or at a member that keeps
//! its log in PostgreSQL (a journal).

use std::env;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Weak};

use integration::postgres::Postgres;
use integration::{Cluster, Relay, Server};
use parking_lot::Mutex;

use crate::known::{self, KnownDifference};
use crate::script::Step;

/// With these flags, the proxy returns the real member list, and accepts messages as large as a
/// member does.
const PROXY_FLAGS: [&str; 2] = ["--advertise-client-url=", "--max-send-bytes=2097152"];

/// A journal's leader steps down if its database stalls for an election timeout. With this timeout,
/// the minimum lease TTL is still one second, as for the other servers.
const JOURNAL_ELECTION_TIMEOUT: &str = "--election-timeout=600";

/// The route that a script's requests take.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) enum Route {
    /// Directly to the member.
    Direct,
    /// To a member whose journal is in PostgreSQL.
    Journal,
    /// Through etcdd's gRPC proxy.
    Proxy,
}

impl Route {
    /// Returns the route to etcdd that the environment variables select.
    pub(crate) fn from_env() -> Self {
        let is_set = |name: &str| env::var_os(name).is_some_and(|value| value == "1");
        match (is_set("ETCDD_DIFFERENTIAL_JOURNAL"), is_set("ETCDD_DIFFERENTIAL_PROXY")) {
            (false, false) => Self::Direct,
            (true, false) => Self::Journal,
            (false, true) => Self::Proxy,
            (true, true) => panic!("scripts take one route: choose the journal or the proxy"),
        }
    }

    /// Returns the route to this server. Requests to etcd are always sent directly.
    pub(crate) fn for_server(server: &Server) -> Self {
        if server.is_etcdd() { Self::from_env() } else { Self::Direct }
    }

    /// Returns the known differences that this route adds, once the `earlier` steps have run.
    pub(crate) fn known_differences(
        self,
        earlier: &[Step],
    ) -> impl Iterator<Item = &'static KnownDifference> {
        let (always, after_restart): (&[KnownDifference], &[KnownDifference]) = match self {
            Self::Direct => (&[], &[]),
            Self::Journal => (&known::JOURNAL_AND_RAFT, &known::RESTARTED_JOURNAL_AND_RAFT),
            Self::Proxy => (&known::PROXY_AND_MEMBER, &[]),
        };
        let was_restarted = earlier.iter().any(|step| matches!(step, Step::Restart));
        always.iter().chain(if was_restarted { after_restart } else { &[] })
    }
}

/// Starts a proxy for the member at this URL.
pub(crate) fn start_proxy(url: &str) -> Relay {
    Relay::proxy(Server::under_test(), &[url.to_owned()], &PROXY_FLAGS)
}

/// Returns the PostgreSQL server that all journals share, with a synchronous standby. It runs as
/// long as a caller holds a reference.
pub(crate) fn database() -> Arc<Postgres> {
    static RUNNING: Mutex<Weak<Postgres>> = Mutex::new(Weak::new());
    let mut running = RUNNING.lock();
    let database = running.upgrade().unwrap_or_else(|| Arc::new(Postgres::start().with_standby()));
    *running = Arc::downgrade(&database);
    database
}

/// Prepares the members of a new cluster in this database.
pub(crate) fn prepare_journaled(database: &Postgres, members: usize, flags: &[&str]) -> Cluster {
    static CLUSTERS: AtomicU64 = AtomicU64::new(0);
    let name = format!("--journal-cluster=script-{}", CLUSTERS.fetch_add(1, Ordering::Relaxed));
    let flags = [flags, &[JOURNAL_ELECTION_TIMEOUT, name.as_str()]].concat();
    Cluster::prepare_journaled(&database.url(), members, &flags)
}
