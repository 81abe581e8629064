//! Tests etcdd with Patroni, which provides high availability for PostgreSQL. Patroni elects the
//! primary with a leased key through etcd's JSON gateway, or with a TTL key through the v2 API.

mod years;

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use integration::{Client, Cluster, Process, Tools, WAIT_MAX, eventually, free_address};
use serde_json::{Value, json};

/// The timeout for a node's first start, which loads Python and creates or copies a database. On a
/// busy machine, that takes many times as long as starting a member.
const START_TIMEOUT: Duration = WAIT_MAX.saturating_mul(3);

/// The timeout for a failover. Patroni's minimum lease TTL is 20 s.
const FAILOVER_TIMEOUT: Duration = WAIT_MAX.saturating_mul(2);

/// The password of all PostgreSQL users.
const PASSWORD: &str = "secret";

/// An SQL command that kills PostgreSQL's main process.
const KILL_POSTGRES: &str = "copy (select) to program 'kill -9 $(head -n 1 postmaster.pid)'";

#[test]
fn patroni_replaces_a_crashed_database() {
    // Patroni releases its leader key, and restarts the database as a replica.
    fail_over(EtcdApi::V3, |node| drop(node.run_sql(KILL_POSTGRES)));
}

/// This takes more than 20 s, because the lost node's leader key must expire.
#[test]
fn patroni_replaces_a_lost_machine() {
    fail_over(EtcdApi::V3, PatroniNode::crash);
}

#[test]
fn patroni_replaces_a_crashed_database_over_the_v2_api() {
    fail_over(EtcdApi::V2, |node| drop(node.run_sql(KILL_POSTGRES)));
}

/// The etcd API that Patroni uses.
#[derive(Clone, Copy, PartialEq, Eq)]
enum EtcdApi {
    V2,
    V3,
}

/// Crashes the primary with `crash` while one etcdd member is down, and checks that Patroni fails
/// over.
fn fail_over(store: EtcdApi, crash: impl FnOnce(&mut PatroniNode)) {
    let flags: &[&str] = if store == EtcdApi::V2 { &["--enable-v2"] } else { &[] };
    let mut cluster = Cluster::start_with(3, flags);
    let hosts = Vec::from_iter(cluster.endpoints().iter().map(|url| url.replace("http://", "")));
    let mut nodes = ["first", "second"]
        .map(|name| PatroniNode::new(name, cluster.path(), store, json!({ "hosts": hosts })));
    nodes[0].start();
    eventually(START_TIMEOUT, "a primary", || nodes[0].check_role("primary"));
    nodes[1].start();
    eventually(START_TIMEOUT, "a replica", || nodes[1].check_role("replica"));
    nodes[0].run_sql("create table entries (name text)").expect("the primary accepts writes");
    nodes[0].run_sql("insert into entries values ('before')").expect("the primary accepts writes");
    eventually(WAIT_MAX, "replication", || nodes[1].check_entries("before"));

    cluster.kill_leader();
    crash(&mut nodes[0]);
    eventually(FAILOVER_TIMEOUT, "another primary", || nodes[1].check_role("primary"));
    // Patroni reports its new role shortly before PostgreSQL accepts writes.
    eventually(WAIT_MAX, "a write", || nodes[1].run_sql("insert into entries values ('after')"));

    cluster.start_all();
    if nodes[0].process.is_none() {
        nodes[0].start();
    }
    eventually(FAILOVER_TIMEOUT, "the old primary as a replica", || nodes[0].check_role("replica"));
    eventually(WAIT_MAX, "replication", || nodes[0].check_entries("after before"));
    eventually(WAIT_MAX, "the new primary", || nodes[1].check_role("primary"));
    cluster.check_same_data();
    println!("PostgreSQL fails over with Patroni while the leader of three members is down");
}

/// A machine with Patroni and PostgreSQL.
struct PatroniNode {
    name: &'static str,
    /// The address of Patroni's API.
    api: String,
    /// The address of PostgreSQL.
    database: String,
    dir: PathBuf,
    log: PathBuf,
    /// How Patroni connects to the cluster.
    connection: Value,
    store: EtcdApi,
    process: Option<Process>,
}

impl PatroniNode {
    /// Creates a node without starting it.
    fn new(name: &'static str, parent_dir: &Path, store: EtcdApi, connection: Value) -> Self {
        let dir = parent_dir.join(name);
        fs::create_dir(&dir).expect("the folder of the cluster is writable");
        Self {
            name,
            api: free_address(),
            database: free_address(),
            dir,
            log: parent_dir.join(format!("{name}.log")),
            connection,
            store,
            process: None,
        }
    }

    /// Starts Patroni, which starts PostgreSQL.
    ///
    /// PostgreSQL refuses to run as root, so `unshare` starts both as another user, who can still
    /// read the test's files. It also puts the processes in a PID namespace, so that they all exit
    /// when `unshare` is killed.
    fn start(&mut self) {
        let settings = self.dir.join("patroni.yml");
        // Every JSON document is also a YAML document.
        fs::write(&settings, self.settings().to_string()).expect("the node's folder is writable");
        let mut command = Command::new("unshare");
        command
            .args(["--map-user=daemon", "--map-group=daemon", "--pid", "--ipc", "--mount-proc"])
            .arg("--kill-child")
            .arg(Tools::installed().python_over_json())
            .args(["-m", "patroni"])
            .arg(settings)
            .current_dir(&self.dir);
        self.process = Some(Process::spawn(&mut command, Some(&self.log)));
    }

    fn settings(&self) -> Value {
        let section = if self.store == EtcdApi::V2 { "etcd" } else { "etcd3" };
        json!({
            "scope": "pair",
            "name": self.name,
            (section): self.connection,
            "restapi": { "listen": self.api, "connect_address": self.api },
            "bootstrap": {
                "dcs": {
                    "ttl": 20,
                    "loop_wait": 1,
                    "retry_timeout": 9,
                    // Patroni does not wait for the database to recover from a crash.
                    "primary_start_timeout": 0,
                    "postgresql": { "use_pg_rewind": true },
                },
                "initdb": [{ "encoding": "UTF8" }, { "locale": "C" }, "data-checksums"],
            },
            "postgresql": {
                "listen": self.database,
                "connect_address": self.database,
                "data_dir": self.dir.join("data"),
                "bin_dir": Tools::installed().postgresql(),
                "pgpass": self.dir.join("passwords"),
                "authentication": {
                    "superuser": { "username": "postgres", "password": PASSWORD },
                    "replication": { "username": "replicator", "password": PASSWORD },
                },
                "pg_hba": [
                    "host all all 127.0.0.0/8 scram-sha-256",
                    "host replication all 127.0.0.0/8 scram-sha-256",
                ],
                "parameters": {
                    // pg_rewind cannot copy a socket in the data directory.
                    "unix_socket_directories": "..",
                    "dynamic_shared_memory_type": "mmap",
                    "shared_buffers": "16MB",
                    "fsync": "off",
                    // JIT needs a library that is not installed.
                    "jit": "off",
                },
            },
        })
    }

    /// Kills all processes of the node, and waits until they have exited.
    fn crash(&mut self) {
        if let Some(mut process) = self.process.take() {
            process.kill();
            process.wait(WAIT_MAX).expect("the process was killed");
        }
    }

    /// Checks that Patroni reports `role` for its server: `primary` or `replica`.
    fn check_role(&self, role: &str) -> Result<(), String> {
        let client = Client::new(vec![format!("http://{}", self.api)]);
        match client.http_get(role) {
            Ok((200, _)) => Ok(()),
            Ok((code, text)) => Err(format!("{}: {code} {text}", self.name)),
            Err(failure) => Err(format!("{}: {failure}", self.name)),
        }
    }

    /// Runs an SQL command. Returns its output.
    fn run_sql(&self, sql: &str) -> Result<String, String> {
        let url = format!("postgresql://postgres:{PASSWORD}@{}/postgres", self.database);
        let mut command = Command::new(Tools::installed().postgresql().join("psql"));
        command.args(["--no-psqlrc", "--tuples-only", "--no-align", "--command", sql, &url]);
        let output = command.output().map_err(|error| format!("{command:?}: {error}"))?;
        let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).trim().to_owned();
        if output.status.success() { Ok(text(&output.stdout)) } else { Err(text(&output.stderr)) }
    }

    /// Checks that the `entries` table has exactly the `expected` names.
    fn check_entries(&self, expected: &str) -> Result<(), String> {
        let found = self.run_sql("select string_agg(name, ' ' order by name) from entries")?;
        if found == expected { Ok(()) } else { Err(format!("{}: {found:?}", self.name)) }
    }
}

impl Drop for PatroniNode {
    fn drop(&mut self) {
        self.crash();
    }
}
