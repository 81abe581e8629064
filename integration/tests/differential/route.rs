//! The way by which requests reach etcdd.

use std::env;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Weak};

use integration::postgres::Postgres;
use integration::{Cluster, Relay, Server};
use parking_lot::Mutex;

use crate::known::{self, KnownDifference};
use crate::script::Step;

/// The proxy shows the members in their list, and accepts messages as long as a member does.
const PROXY_FLAGS: [&str; 2] = ["--advertise-client-url=", "--max-send-bytes=2097152"];

/// A journal's leader steps down if its database stalls for an election timeout. With this one, the
/// minimum TTL is still one second, as for the other servers.
const JOURNAL_ELECTION_TIMEOUT: &str = "--election-timeout=600";

/// The way of the requests of a script.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) enum Route {
    /// To the member.
    Direct,
    /// To a member whose journal is in PostgreSQL.
    Journal,
    /// Through the gRPC proxy of etcdd.
    Proxy,
}

impl Route {
    /// The route to etcdd that the environment chooses.
    pub(crate) fn from_env() -> Self {
        let is_set = |name: &str| env::var_os(name).is_some_and(|value| value == "1");
        match (is_set("ETCDD_DIFFERENTIAL_JOURNAL"), is_set("ETCDD_DIFFERENTIAL_PROXY")) {
            (false, false) => Self::Direct,
            (true, false) => Self::Journal,
            (false, true) => Self::Proxy,
            (true, true) => panic!("scripts take one route: choose the journal or the proxy"),
        }
    }

    /// The route to this server. A reference is always asked directly.
    pub(crate) fn for_server(server: &Server) -> Self {
        if server.is_etcdd() { Self::from_env() } else { Self::Direct }
    }

    /// The differences that this route adds after these steps.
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

/// The database of all journals, with a synchronous standby. It runs while a caller keeps it.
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
