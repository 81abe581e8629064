//! Real servers of PostgreSQL, from the programs that `integration/setup` installs.
//!
//! Clients connect to a free loopback address as [`USER`] with [`PASSWORD`]. That user owns the
//! database `postgres` and may create others, but is no superuser. [`Postgres::sql`] is one.

use std::fs::{self, OpenOptions};
use std::io::Write;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::{mem, thread};

use rustix::process::{Pid, Signal, kill_process};
use tempfile::TempDir;

use crate::member::{free_address, loopback_ip};
use crate::process::{Process, output};
use crate::tools::installed;
use crate::wait::{WAIT_MAX, eventually, until};

/// The user in all URLs.
pub const USER: &str = "etcdd";

/// Its password. No other text contains it, so a test can search for it in logs.
pub const PASSWORD: &str = "pw-7c1f09b4e2";

/// Settings for a quick and small server. A killed server loses nothing without `fsync`, because
/// the kernel has its writes. JIT needs a library that is not installed.
const DEFAULTS: [&str; 7] = [
    "fsync=off",
    "shared_buffers=16MB",
    "max_connections=100",
    "dynamic_shared_memory_type=mmap",
    "wal_keep_size=64MB",
    "wal_retrieve_retry_interval=100ms",
    "jit=off",
];

/// How many lines of the server's log a failing test prints.
const TAIL_LINES: usize = 12;

/// A server, running or not. Dropping it kills its processes and removes its data.
///
/// All methods block, and panic if they fail.
#[derive(Debug)]
pub struct Postgres {
    address: String,
    /// A process in whose network namespace the server runs; `None` for that of this process.
    netns_pid: Option<u32>,
    process: Option<Process>,
    dir: TempDir,
    /// The standby of [`Self::with_standby`].
    standby: Option<Box<Self>>,
}

/// PgBouncer in transaction mode, before a server without TLS. Dropping it kills its process.
#[derive(Debug)]
pub struct PgBouncer {
    address: String,
    process: Process,
    _dir: TempDir,
}

/// What a server demands of its clients' connections.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum ServerTls {
    /// The server has no TLS.
    Off,
    /// Clients must use TLS.
    Required,
    /// Clients must use TLS and show a certificate, besides their password.
    Mutual,
}

/// When a standby receives a transaction.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum Replication {
    /// Before its commit is acknowledged. Commits wait while the standby is down.
    Synchronous,
    /// At any later time.
    Asynchronous,
}

impl Postgres {
    /// Creates and starts a server without TLS.
    pub fn start() -> Self {
        Self::start_with(ServerTls::Off, &[])
    }

    /// Creates and starts a server. Each setting is a line of `postgresql.conf`, such as
    /// `fsync=on`. Standbys inherit the settings.
    pub fn start_with(tls: ServerTls, settings: &[&str]) -> Self {
        let mut server = Self::empty();
        let mut initdb = unprivileged(&postgres_binary("initdb"));
        initdb.args(["--no-sync", "--username=postgres", "--auth=trust", "--encoding=UTF8"]);
        run(initdb.arg("--locale=C").arg(server.data_dir()), "").expect("initdb succeeds");
        server.configure(&DEFAULTS);
        server.configure(settings);
        if tls != ServerTls::Off {
            create_certificates(&server.data_dir());
            server.configure(&["ssl=on", "ssl_ca_file='ca.pem'"]);
            server.configure(&["ssl_cert_file='server.pem'", "ssl_key_file='server-key.pem'"]);
        }
        let clients = match tls {
            ServerTls::Off => "host all all 127.0.0.0/8 scram-sha-256",
            ServerTls::Required => "hostssl all all 127.0.0.0/8 scram-sha-256",
            ServerTls::Mutual => "hostssl all all 127.0.0.0/8 scram-sha-256 clientcert=verify-full",
        };
        let rules = [
            "local all all trust",
            "local replication all trust",
            "host replication all 127.0.0.0/8 scram-sha-256",
            clients,
        ];
        server.write("pg_hba.conf", &rules.join("\n"));
        server.restart();
        server.sql(&format!(
            "create role {USER} login createdb password '{PASSWORD}';
             create role replicator login replication password '{PASSWORD}';
             alter database postgres owner to {USER}"
        ));
        server
    }

    /// Starts a copy of this server that follows it, and waits until it does so.
    pub fn standby(&self, replication: Replication) -> Self {
        let mut standby = Self::empty();
        let mut copy = self.client("pg_basebackup");
        copy.args(["--no-sync", "--no-manifest", "--checkpoint=fast", "--pgdata"]);
        run(copy.arg(standby.data_dir()), "").expect("pg_basebackup succeeds");
        // After a promotion, the copy must not wait for the standbys of this server.
        standby.write("postgresql.auto.conf", "");
        standby.write("standby.signal", "");
        let (host, port) = split_address(&self.address);
        let name = format!("standby{}", split_address(&standby.address).1);
        standby.configure(&[&format!(
            "primary_conninfo='host={host} port={port} user=replicator password={PASSWORD} \
             sslmode=disable application_name={name}'"
        )]);
        standby.restart();
        let state = match replication {
            Replication::Synchronous => {
                self.set("synchronous_standby_names", &name);
                "streaming sync"
            }
            Replication::Asynchronous => "streaming async",
        };
        let query = "select state || ' ' || sync_state from pg_stat_replication";
        self.wait_for(&format!("{query} where application_name = '{name}'"), state);
        standby
    }

    /// Adds a synchronous standby that runs until this server is dropped.
    #[must_use]
    pub fn with_standby(mut self) -> Self {
        self.standby = Some(Box::new(self.standby(Replication::Synchronous)));
        self
    }

    /// The host and the port.
    pub fn address(&self) -> &str {
        &self.address
    }

    /// The URL of the database `postgres`, with the password and without parameters.
    pub fn url(&self) -> String {
        url_for(&[&self.address])
    }

    /// The data directory. With TLS, it contains the authority `ca.pem`, and the files `client.pem`
    /// and `client-key.pem` for [`USER`]. The server's certificate names the host of its address.
    pub fn data_dir(&self) -> PathBuf {
        self.dir.path().join("data")
    }

    /// Runs statements as the superuser, each in its own transaction. Returns a line for each row,
    /// with `|` between the columns.
    #[track_caller]
    pub fn sql(&self, text: &str) -> String {
        match self.try_sql(text) {
            Ok(rows) => rows,
            Err(error) => panic!("{text}: {error}"),
        }
    }

    /// As [`Self::sql`].
    ///
    /// # Errors
    ///
    /// The message of the first statement that fails.
    pub fn try_sql(&self, text: &str) -> Result<String, String> {
        let mut psql = self.client("psql");
        psql.args(["--no-psqlrc", "--quiet", "--tuples-only", "--no-align"]);
        run(psql.args(["--set=ON_ERROR_STOP=1", "--file=-"]), text)
    }

    /// Waits until a query has this result.
    #[track_caller]
    pub fn wait_for(&self, query: &str, expected: &str) {
        eventually(WAIT_MAX, query, || {
            let found = self.try_sql(query)?;
            if found == expected { Ok(()) } else { Err(format!("{found:?}, not {expected:?}")) }
        });
    }

    /// Changes a setting of the running server. `value` must be written as `show` prints it.
    pub fn set(&self, name: &str, value: &str) {
        self.sql(&format!("alter system set {name} = '{value}'; select pg_reload_conf()"));
        self.wait_for(&format!("show {name}"), value);
    }

    /// The statements with which [`Self::sql`] restores the database to its present state.
    pub fn dump(&self) -> String {
        let mut dump = self.client("pg_dump");
        run(dump.args(["--clean", "--if-exists"]), "").expect("pg_dump succeeds")
    }

    /// Waits until a standby has replayed all that this server has committed.
    pub fn wait_for_replay(&self, standby: &Self) {
        let position = self.sql("select pg_current_wal_flush_lsn()");
        standby.wait_for(&format!("select pg_last_wal_replay_lsn() >= '{position}'"), "t");
    }

    /// Makes a standby a primary, and waits until it accepts writes.
    pub fn promote(&self) {
        self.sql("select pg_promote(false)");
        self.wait_for("select pg_is_in_recovery()", "f");
    }

    /// Kills all processes of the server with SIGKILL, and waits until they have ended.
    pub fn kill(&mut self) {
        if let Some(mut process) = self.process.take() {
            kill_server(&mut process);
        }
    }

    /// Kills the server if it runs, starts it, and waits until it accepts connections.
    pub fn restart(&mut self) {
        self.kill();
        let (host, port) = split_address(&self.address);
        let mut command = unprivileged(&postgres_binary("postgres"));
        if let Some(pid) = self.netns_pid {
            let inner = mem::replace(&mut command, Command::new("nsenter"));
            command.arg(format!("--target={pid}")).arg("--net");
            command.arg(inner.get_program()).args(inner.get_args());
        }
        command.arg("-D").arg(self.data_dir()).args(["-h", host, "-p", port]);
        command.arg("-k").arg(self.dir.path());
        let ready = "database system is ready to accept";
        self.process = Some(start_server(&mut command, ready));
    }

    /// Restarts the server and its own standby in the network namespace of a process, with the same
    /// addresses. This needs root. [`Self::sql`] still reaches the server.
    pub fn move_to_network_of(&mut self, pid: u32) {
        self.netns_pid = Some(pid);
        self.restart();
        if let Some(standby) = &mut self.standby {
            standby.move_to_network_of(pid);
        }
    }

    /// Pauses all processes of the server. Its connections stay open, and get no answers.
    pub fn freeze(&self) {
        let postmaster = self.pids()[0];
        signal(postmaster, Signal::STOP);
        // Until it has stopped, it can start further processes.
        until("a paused postmaster", || {
            process_status(postmaster).is_some_and(|(state, _)| state == 'T')
        });
        self.pids().into_iter().for_each(|pid| signal(pid, Signal::STOP));
    }

    /// Continues a frozen server.
    pub fn thaw(&self) {
        self.pids().into_iter().for_each(|pid| signal(pid, Signal::CONT));
    }

    /// The ids of the running server's processes. The first is the postmaster. The file
    /// `postmaster.pid` does not have its id, because the server runs in a namespace.
    pub fn pids(&self) -> Vec<u32> {
        let unshare = self.process.as_ref().expect("the server was started and not killed");
        let mut pids = children(unshare.pid());
        pids.extend(children(*pids.first().expect("the postmaster is running")));
        pids
    }

    fn empty() -> Self {
        let dir = TempDir::with_prefix("etcdd-postgres-").expect("a folder can be created");
        Self { address: free_address(), netns_pid: None, process: None, dir, standby: None }
    }

    /// The URL of [`USER`] by the server's Unix socket.
    pub fn socket_url(&self) -> String {
        let (dir, port) = (self.dir.path().display(), split_address(&self.address).1);
        format!("postgres://{USER}@/?host={dir}&port={port}")
    }

    /// A client program that connects as the superuser, by the socket in the server's folder.
    fn client(&self, name: &str) -> Command {
        let mut command = Command::new(postgres_binary(name));
        command.arg("--host").arg(self.dir.path());
        command.args(["--port", split_address(&self.address).1, "--username=postgres"]);
        command
    }

    /// Appends lines to `postgresql.conf`. The last line of a setting counts.
    fn configure(&self, settings: &[&str]) {
        let file = OpenOptions::new().append(true).open(self.data_dir().join("postgresql.conf"));
        let written = file.and_then(|mut file| writeln!(file, "{}", settings.join("\n")));
        written.expect("the data directory is writable");
    }

    fn write(&self, name: &str, text: &str) {
        fs::write(self.data_dir().join(name), text).expect("the data directory is writable");
    }
}

impl Drop for Postgres {
    fn drop(&mut self) {
        if let Some(process) = self.process.as_ref().filter(|_| thread::panicking()) {
            eprintln!("── PostgreSQL at {} ──\n{}", self.address, process.tail(TAIL_LINES));
        }
        self.kill();
    }
}

impl PgBouncer {
    /// Starts it. It discards the state of a session after each transaction, so a client that
    /// relies on such state fails at once and not by chance.
    pub fn start(server: &Postgres) -> Self {
        let dir = TempDir::with_prefix("etcdd-pgbouncer-").expect("a folder can be created");
        let address = free_address();
        let ((host, port), (server_host, server_port)) =
            (split_address(&address), split_address(&server.address));
        let settings = [
            "[databases]",
            &format!("* = host={server_host} port={server_port}"),
            "[pgbouncer]",
            &format!("listen_addr = {host}"),
            &format!("listen_port = {port}"),
            "unix_socket_dir =",
            "auth_type = scram-sha-256",
            "auth_file = users.txt",
            "pool_mode = transaction",
            "server_reset_query_always = 1",
            "server_round_robin = 1\n",
        ];
        let users = format!("\"{USER}\" \"{PASSWORD}\"\n");
        for (name, text) in [("pgbouncer.ini", settings.join("\n")), ("users.txt", users)] {
            fs::write(dir.path().join(name), text).expect("the folder is writable");
        }
        let mut command = unprivileged(&installed("pgbouncer/bin/pgbouncer"));
        command.arg("pgbouncer.ini").current_dir(dir.path());
        Self { address, process: start_server(&mut command, "process up"), _dir: dir }
    }

    /// As [`Postgres::url`].
    pub fn url(&self) -> String {
        url_for(&[&self.address])
    }
}

impl Drop for PgBouncer {
    fn drop(&mut self) {
        kill_server(&mut self.process);
    }
}

/// The URL of the database `postgres` at several addresses, with the password.
pub fn url_for(addresses: &[&str]) -> String {
    format!("postgres://{USER}:{PASSWORD}@{}/postgres", addresses.join(","))
}

/// The same URL without [`PASSWORD`].
pub fn without_password(url: &str) -> String {
    url.replace(&format!(":{PASSWORD}@"), "@")
}

fn postgres_binary(name: &str) -> PathBuf {
    installed(&format!("postgresql/bin/{name}"))
}

/// PostgreSQL and PgBouncer refuse to run as root. So `unshare` starts a program as another user,
/// who still may read the files of the user that runs this test. All processes and the shared
/// memory of the program end with its first process.
fn unprivileged(binary: &Path) -> Command {
    let mut command = Command::new("unshare");
    command.args(["--map-user=daemon", "--map-group=daemon", "--pid", "--ipc", "--kill-child"]);
    command.arg(binary);
    command
}

/// Starts a server, and waits until it logs this text.
fn start_server(command: &mut Command, ready: &str) -> Process {
    let process = Process::spawn(command, None);
    process.wait_for_line(ready, WAIT_MAX).unwrap_or_else(|error| panic!("{command:?}: {error}"));
    process
}

/// Kills the child of `unshare`, which exits only when the kernel has ended the whole namespace.
fn kill_server(unshare: &mut Process) {
    children(unshare.pid()).into_iter().for_each(|pid| signal(pid, Signal::KILL));
    unshare.wait(WAIT_MAX).expect("the server was killed");
}

/// Creates the authority `ca`, and the certificates `server` and `client`, in a folder.
fn create_certificates(dir: &Path) {
    let create = |name: &str, subject: &str, extra_args: &[&str]| {
        let mut command = Command::new(installed("bin/openssl"));
        command.current_dir(dir).args(["req", "-x509", "-nodes", "-newkey", "ec", "-pkeyopt"]);
        command.args(["ec_paramgen_curve:P-256", "-subj", &format!("/CN={subject}")]);
        command.args(["-keyout", &format!("{name}-key.pem"), "-out", &format!("{name}.pem")]);
        run(command.args(extra_args), "").expect("openssl creates a certificate");
    };
    create("ca", "authority", &[]);
    let signed = ["-CA", "ca.pem", "-CAkey", "ca-key.pem", "-addext", "basicConstraints=CA:FALSE"];
    let host = format!("subjectAltName=IP:{}", loopback_ip());
    create("server", "server", &[&signed[..], &["-addext", &host]].concat());
    create("client", USER, &signed);
}

/// Runs a command. Returns its output, or its message if it fails.
fn run(command: &mut Command, input: &str) -> Result<String, String> {
    let result = output(command, input, WAIT_MAX);
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).trim().to_owned();
    if result.status.success() { Ok(text(&result.stdout)) } else { Err(text(&result.stderr)) }
}

/// The host and the port of an address.
fn split_address(address: &str) -> (&str, &str) {
    address.split_once(':').expect("an address has a port")
}

fn signal(pid: u32, signal: Signal) {
    let pid = Pid::from_raw(pid.cast_signed()).expect("a process id is positive");
    // The process of a connection may have exited in the meantime.
    if let Err(error) = kill_process(pid, signal) {
        assert_eq!(error, rustix::io::Errno::SRCH, "signal {signal:?} to {pid:?}");
    }
}

fn children(parent: u32) -> Vec<u32> {
    let entries = fs::read_dir("/proc").expect("/proc is mounted").flatten();
    let pids = entries.filter_map(|entry| entry.file_name().to_str()?.parse().ok());
    pids.filter(|&pid| process_status(pid).is_some_and(|(_, found)| found == parent)).collect()
}

/// The state and the parent of a process, or `None` if it has exited.
fn process_status(pid: u32) -> Option<(char, u32)> {
    let text = fs::read_to_string(format!("/proc/{pid}/stat")).ok()?;
    let mut fields = text.rsplit_once(") ")?.1.split(' ');
    Some((fields.next()?.chars().next()?, fields.next()?.parse().ok()?))
}
