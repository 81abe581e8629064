//! Processes of kine or etcdd on an empty database.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Arc;
use std::time::Duration;

use harness::{MemberSetup, PATIENCE, Process, READY_LINE, eventually, member_flags, tools_folder};
use integration::{Client, Consistency, Failure};

use super::database::Database;
use super::objects::Objects;
use crate::fill::fill;
use crate::message::DIGITS;
use crate::ordinary::Destination;
use crate::pool::Pool;
use crate::request::{PREFIX, VALUE_BYTES};
use crate::side::FLAGS;
use crate::targets::loads::rest_within;
use crate::usage::Usage;
use crate::wire::Broken;

/// The name of the cluster in rows that have only one.
pub(super) const CLUSTER: &str = "bench";

/// Where `integration/setup kine` installs it, in the folder of the tools.
const INSTALLED_KINE: &str = "kine-0.17.8/kine";

/// What kine logs when it serves clients.
const KINE_READY_LINE: &str = "Kine available at";

/// The longest wait for earlier work to end. kine lists all keys after its start.
const REST_MAX: Duration = Duration::from_secs(20);

/// A server that keeps its data in PostgreSQL.
#[derive(Clone, Debug)]
pub(super) enum Program {
    Etcdd(PathBuf),
    Kine { path: PathBuf, connections: usize },
}

impl Program {
    /// kine at a path, or the installed one. Also returns its name for the table.
    pub(super) fn kine(path: Option<&Path>, connections: usize) -> Result<(String, Self), Broken> {
        let path = path.map_or_else(|| tools_folder().join(INSTALLED_KINE), Path::to_owned);
        let printed = Command::new(&path).arg("--version").output().map_err(|error| {
            Broken(format!("{}: {error}; run integration/setup kine", path.display()))
        })?;
        let text = String::from_utf8_lossy(&printed.stdout);
        let Some(version) = text.split_whitespace().nth(2).filter(|_| text.starts_with("kine "))
        else {
            return Err(Broken(format!("{} is not kine: its version is {text:?}", path.display())));
        };
        Ok((format!("kine {version}"), Self::Kine { path, connections }))
    }

    fn command(&self, setup: &MemberSetup, database: &str, cluster: &str) -> Command {
        match self {
            Self::Etcdd(path) => {
                let (name, folder) = (&setup.name, setup.data_dir());
                let mut command = Command::new(path);
                command.args(member_flags(name, &folder, &setup.client_url, &setup.peer_url));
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
                // By default, kine opens a connection for each request until the database refuses.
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

/// The processes of one program, in the order of their starts. Dropping it kills them.
#[derive(Debug)]
pub(super) struct Servers<'a> {
    program: &'a Program,
    pub(super) database: &'a Database,
    running: Vec<(Process, MemberSetup)>,
}

impl<'a> Servers<'a> {
    /// Empties the database. No other servers may be running.
    pub(super) fn new(program: &'a Program, database: &'a Database) -> Self {
        database.reset();
        Self { program, database, running: Vec::new() }
    }

    /// One server with this number of keys, which are read back and checked.
    pub(super) fn filled(
        program: &'a Program,
        database: &'a Database,
        keys: usize,
    ) -> Result<(Self, Arc<Objects>), Broken> {
        let mut servers = Self::new(program, database);
        servers.start(&[CLUSTER], &[]);
        if let Program::Kine { .. } = program {
            // kine has created its table. It is stopped, so that it keeps no plans for few rows.
            servers.running.clear();
            database.sql(&kine_rows(keys));
            servers.start(&[CLUSTER], &[]);
        } else {
            let mut pool = Pool::open(&servers.destination(1).endpoints, 1)?;
            fill(&mut pool, 0, keys, VALUE_BYTES, &[])?;
            database.sql("vacuum analyze");
        }
        let objects = Objects::read(&servers.destination(1), keys)?;
        Ok((servers, Arc::new(objects)))
    }

    /// Starts a server for each of these clusters, and waits until all answer a linearizable get.
    /// kine ignores the names.
    pub(super) fn start(&mut self, clusters: &[&str], flags: &[&str]) {
        let (first, url) = (self.running.len(), self.database.url());
        for cluster in clusters {
            let setup = MemberSetup::new(&format!("member-{}", self.running.len()));
            let mut command = self.program.command(&setup, &url, cluster);
            self.running.push((Process::spawn(command.args(flags), None), setup));
        }
        for (process, setup) in &self.running[first..] {
            let ready = process.wait_for_line(self.program.ready_line(), PATIENCE);
            ready.unwrap_or_else(|error| panic!("{}: {error}", setup.name));
            eventually(PATIENCE, "the first get", || get(setup));
        }
    }

    /// Checks that each server answers a linearizable get at once.
    pub(super) fn check(&self) -> Result<(), Broken> {
        self.running.iter().try_for_each(|(process, setup)| {
            let failed =
                |failure| Broken(format!("{}: {failure}\n{}", setup.name, process.tail(5)));
            get(setup).map_err(failed)
        })
    }

    pub(super) fn destination(&self, connections: usize) -> Destination {
        let endpoints = self.running.iter().map(|(_, setup)| setup.client_url.clone()).collect();
        Destination { endpoints, connections, token: None }
    }

    pub(super) fn pids(&self) -> Vec<u32> {
        self.running.iter().map(|(process, _)| process.pid()).collect()
    }

    /// Waits until the servers, the database and the disk have finished earlier work.
    pub(super) fn rest(&self) -> Result<(), Broken> {
        let pids = self.pids();
        rest_within(REST_MAX, || Ok(Usage::of(&pids)?.cpu_seconds + self.database.cpu_seconds()?))
    }
}

fn get(setup: &MemberSetup) -> Result<(), Failure> {
    Client::new(vec![setup.client_url.clone()]).get(PREFIX, Consistency::Linearizable).map(drop)
}

/// Statements that store the same rows as kine does when it creates these keys. kine accepts only
/// one key in a transaction, so its API would need a commit for each row.
fn kine_rows(keys: usize) -> String {
    format!(
        "insert into kine (name, created, deleted, create_revision, prev_revision, lease, value)
         select '{PREFIX}' || lpad(n::text, {DIGITS}, '0'), 1, 0, 0, 0, 0,
             convert_to(rpad('', {VALUE_BYTES}, md5(n::text)), 'UTF8')
         from generate_series(0, {keys} - 1) as n;
         vacuum analyze"
    )
}
