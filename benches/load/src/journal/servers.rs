//! Starts and manages kine or etcdd processes on an empty PostgreSQL database.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Arc;
use std::time::Duration;

use harness::{MemberSetup, Process, READY_LINE, WAIT_MAX, eventually, member_flags, tools_dir};
use integration::{Client, Consistency, RequestError};

use super::database::Database;
use super::objects::KeyRevisions;
use crate::contender::FLAGS;
use crate::fill::fill;
use crate::message::DIGITS;
use crate::pool::Pool;
use crate::request::{PREFIX, VALUE_BYTES};
use crate::targets::loads::wait_for_idle_within;
use crate::tonic_client::Destination;
use crate::usage::Usage;
use crate::wire::BenchError;

/// The cluster name in measurements that have only one cluster.
pub(super) const CLUSTER: &str = "bench";

/// Where `integration/setup kine` installs kine, relative to the tools directory.
const INSTALLED_KINE: &str = "kine-0.17.8/kine";

/// The line that kine logs when it is ready for clients.
const KINE_READY_LINE: &str = "Kine available at";

/// The maximum wait for background work to finish. kine lists all keys after it starts.
const IDLE_TIMEOUT: Duration = Duration::from_secs(20);

/// The binary of a server that stores its data in PostgreSQL.
#[derive(Clone, Debug)]
pub(super) enum ServerBinary {
    Etcdd(PathBuf),
    Kine { path: PathBuf, connections: usize },
}

impl ServerBinary {
    /// Locates kine at `path`, or else in the tools directory. Also returns its name for the
    /// report.
    pub(super) fn kine(
        path: Option<&Path>,
        connections: usize,
    ) -> Result<(String, Self), BenchError> {
        let path = path.map_or_else(|| tools_dir().join(INSTALLED_KINE), Path::to_owned);
        let printed = Command::new(&path).arg("--version").output().map_err(|error| {
            BenchError(format!("{}: {error}; run integration/setup kine", path.display()))
        })?;
        let text = String::from_utf8_lossy(&printed.stdout);
        let Some(version) = text.split_whitespace().nth(2).filter(|_| text.starts_with("kine "))
        else {
            return Err(BenchError(format!(
                "{} is not kine: its version is {text:?}",
                path.display()
            )));
        };
        Ok((format!("kine {version}"), Self::Kine { path, connections }))
    }

    fn command(&self, setup: &MemberSetup, database: &str, cluster: &str) -> Command {
        match self {
            Self::Etcdd(path) => {
                let name = &setup.name;
                let directory = setup.data_dir();
                let mut command = Command::new(path);
                command.args(member_flags(name, &directory, &setup.client_url, &setup.peer_url));
                command.args(FLAGS).arg("--consensus=journal");
                command.arg(format!("--journal={database}"));
                command.arg(format!("--journal-cluster={cluster}"));
                command
            }
            Self::Kine { path, connections } => {
                let address = setup.client_url.trim_start_matches("http://");
                let mut command = Command::new(path);
                command.arg(format!("--endpoint={database}")).arg("--metrics-bind-address=0");
                command.arg(format!("--listen-address={address}"));
                // By default, kine opens a connection per request until the database rejects
                // further ones.
                command.arg(format!("--datastore-max-open-connections={connections}"));
                command.arg(format!("--datastore-max-idle-connections={connections}"));
                command
            }
        }
    }

    fn ready_line(&self) -> &'static str {
        match self {
            Self::Etcdd(_) => READY_LINE,
            Self::Kine { .. } => KINE_READY_LINE,
        }
    }
}

/// The running processes of one server binary, in start order. They are killed on drop.
#[derive(Debug)]
pub(super) struct ServerProcesses<'a> {
    binary: &'a ServerBinary,
    pub(super) database: &'a Database,
    running: Vec<(Process, MemberSetup)>,
}

impl<'a> ServerProcesses<'a> {
    /// Resets the database, and starts no process yet. No other servers may be running.
    pub(super) fn new(binary: &'a ServerBinary, database: &'a Database) -> Self {
        database.reset();
        Self { binary, database, running: Vec::new() }
    }

    /// Starts one server with `keys` keys, and reads them back to validate them.
    pub(super) fn start_filled(
        binary: &'a ServerBinary,
        database: &'a Database,
        keys: usize,
    ) -> Result<(Self, Arc<KeyRevisions>), BenchError> {
        let mut servers = Self::new(binary, database);
        servers.start(&[CLUSTER], &[]);
        if let ServerBinary::Kine { .. } = binary {
            // kine has now created its table. Restart it around the insert, so that it does not
            // keep query plans made for an almost empty table.
            servers.running.clear();
            database.sql(&kine_insert_sql(keys));
            servers.start(&[CLUSTER], &[]);
        } else {
            let mut pool = Pool::open(&servers.destination(1).endpoints, 1)?;
            fill(&mut pool, 0, keys, VALUE_BYTES, &[])?;
            database.sql("vacuum analyze");
        }
        let objects = KeyRevisions::read(&servers.destination(1), keys)?;
        Ok((servers, Arc::new(objects)))
    }

    /// Starts a server for each cluster name, and waits until all of them serve a linearizable get.
    /// kine ignores the names.
    pub(super) fn start(&mut self, clusters: &[&str], flags: &[&str]) {
        let first = self.running.len();
        let url = self.database.url();
        for cluster in clusters {
            let setup = MemberSetup::new(&format!("member-{}", self.running.len()));
            let mut command = self.binary.command(&setup, &url, cluster);
            self.running.push((Process::spawn(command.args(flags), None), setup));
        }
        for (process, setup) in &self.running[first..] {
            let ready = process.wait_for_line(self.binary.ready_line(), WAIT_MAX);
            ready.unwrap_or_else(|error| panic!("{}: {error}", setup.name));
            eventually(WAIT_MAX, "the first get", || get(setup));
        }
    }

    /// Checks that each server serves a linearizable get on the first attempt.
    pub(super) fn check(&self) -> Result<(), BenchError> {
        self.running.iter().try_for_each(|(process, setup)| {
            let failed =
                |failure| BenchError(format!("{}: {failure}\n{}", setup.name, process.tail(5)));
            get(setup).map_err(failed)
        })
    }

    pub(super) fn destination(&self, connections: usize) -> Destination {
        let endpoints = self.running.iter().map(|(_, setup)| setup.client_url.clone()).collect();
        Destination::new(endpoints, connections)
    }

    pub(super) fn pids(&self) -> Vec<u32> {
        self.running.iter().map(|(process, _)| process.pid()).collect()
    }

    /// Waits until the servers, the database and the disk have finished their background work.
    pub(super) fn wait_until_idle(&self) -> Result<(), BenchError> {
        let pids = self.pids();
        wait_for_idle_within(IDLE_TIMEOUT, || {
            Ok(Usage::of(&pids)?.cpu_seconds + self.database.cpu_seconds()?)
        })
    }
}

fn get(setup: &MemberSetup) -> Result<(), RequestError> {
    Client::new(vec![setup.client_url.clone()]).get(PREFIX, Consistency::Linearizable).map(drop)
}

/// Returns SQL that inserts the same rows as kine would when creating the keys. kine accepts only
/// one key per transaction, so using its API would need a commit per row.
fn kine_insert_sql(keys: usize) -> String {
    format!(
        "insert into kine (name, created, deleted, create_revision, prev_revision, lease, value)
         select '{PREFIX}' || lpad(n::text, {DIGITS}, '0'), 1, 0, 0, 0, 0,
             convert_to(rpad('', {VALUE_BYTES}, md5(n::text)), 'UTF8')
         from generate_series(0, {keys} - 1) as n;
         vacuum analyze"
    )
}
