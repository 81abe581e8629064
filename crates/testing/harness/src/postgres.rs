//! Runs real PostgreSQL servers for tests, using the binaries that `integration/setup` installs.
//!
//! Clients connect to a free loopback address as [`USER`] with [`PASSWORD`]. That user owns the
//! `postgres` database and may create others, but is not a superuser. [`Postgres::sql`] runs
//! statements as the superuser.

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

/// The user name in all connection URLs.
pub const USER: &str = "etcdd";

/// The password of [`USER`]. The string appears nowhere else, so a test can search logs for leaks.
pub const PASSWORD: &str = "pw-7c1f09b4e2";

/// Settings for a fast, small server. Killing the server loses no data even with `fsync=off`,
/// because its writes are in the page cache. JIT needs a library that is not installed.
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

/// A PostgreSQL server, running or stopped. Dropping it kills its processes and removes its data.
///
/// All methods block, and panic if they fail.
#[derive(Debug)]
pub struct Postgres {
    address: String,
    /// The process whose network namespace the server joins, or `None` for the test's namespace.
    netns_pid: Option<u32>,
    process: Option<Process>,
    dir: TempDir,
    /// The standby added by [`Self::with_standby`].
    standby: Option<Box<Self>>,
}

/// PgBouncer in transaction pooling mode, in front of a server without TLS. Dropping it kills the
/// process.
#[derive(Debug)]
pub struct PgBouncer {
    address: String,
    process: Process,
    _dir: TempDir,
}

/// The TLS requirements of a server for client connections.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum ServerTls {
    /// TLS is disabled.
    Off,
    /// Clients must use TLS.
    Required,
    /// Clients must use TLS, and present a client certificate in addition to their password.
    Mutual,
}

/// The replication mode of a standby.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum Replication {
    /// The standby receives a transaction before the commit is acknowledged. Commits block while
    /// the standby is down.
    Synchronous,
    /// Commits do not wait for the standby.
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

    /// Starts a standby of this server, and waits until it is streaming.
    pub fn standby(&self, replication: Replication) -> Self {
        let mut standby = Self::empty();
        let mut copy = self.client("pg_basebackup");
        copy.args(["--no-sync", "--no-manifest", "--checkpoint=fast", "--pgdata"]);
        run(copy.arg(standby.data_dir()), "").expect("pg_basebackup succeeds");
        // If the standby is promoted, it must not wait for this server's synchronous standbys.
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

    /// Returns the server's address as `host:port`.
    pub fn address(&self) -> &str {
        &self.address
    }

    /// Returns the URL of the `postgres` database, with the password and without parameters.
    pub fn url(&self) -> String {
        url_for(&[&self.address])
    }

    /// Returns the data directory. With TLS, it contains the CA certificate `ca.pem`, and
    /// `client.pem` and `client-key.pem` for [`USER`]. The server's certificate is valid for the
    /// host in [`Self::address`].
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

    /// Like [`Self::sql`], but returns an error instead of panicking.
    ///
    /// # Errors
    ///
    /// Returns the error message of the first statement that fails.
    pub fn try_sql(&self, text: &str) -> Result<String, String> {
        let mut psql = self.client("psql");
        psql.args(["--no-psqlrc", "--quiet", "--tuples-only", "--no-align"]);
        run(psql.args(["--set=ON_ERROR_STOP=1", "--file=-"]), text)
    }

    /// Waits until `query` returns `expected`.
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

    /// Returns an SQL dump. Passing it to [`Self::sql`] restores the database to its current state.
    pub fn dump(&self) -> String {
        let mut dump = self.client("pg_dump");
        run(dump.args(["--clean", "--if-exists"]), "").expect("pg_dump succeeds")
    }

    /// Waits until a standby has replayed everything that this server has committed.
    pub fn wait_for_replay(&self, standby: &Self) {
        let position = self.sql("select pg_current_wal_flush_lsn()");
        standby.wait_for(&format!("select pg_last_wal_replay_lsn() >= '{position}'"), "t");
    }

    /// Promotes this standby to primary, and waits until it accepts writes.
    pub fn promote(&self) {
        self.sql("select pg_promote(false)");
        self.wait_for("select pg_is_in_recovery()", "f");
    }

    /// Kills all server processes with SIGKILL, and waits until they have exited.
    pub fn kill(&mut self) {
        if let Some(mut process) = self.process.take() {
            kill_server(&mut process);
        }
    }

    /// Kills the server if it is running, starts it, and waits until it accepts connections.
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

    /// Restarts the server, and the standby that it owns, in the network namespace of process
    /// `pid`. The addresses stay the same, and [`Self::sql`] still reaches the server. Requires
    /// root.
    pub fn move_to_network_of(&mut self, pid: u32) {
        self.netns_pid = Some(pid);
        self.restart();
        if let Some(standby) = &mut self.standby {
            standby.move_to_network_of(pid);
        }
    }

    /// Pauses all server processes with SIGSTOP. Connections stay open, but get no responses.
    pub fn freeze(&self) {
        let postmaster = self.pids()[0];
        signal(postmaster, Signal::STOP);
        // The postmaster can fork new processes until it has stopped.
        until("a paused postmaster", || {
            process_status(postmaster).is_some_and(|(state, _)| state == 'T')
        });
        self.pids().into_iter().for_each(|pid| signal(pid, Signal::STOP));
    }

    /// Resumes a server that [`Self::freeze`] has paused.
    pub fn thaw(&self) {
        self.pids().into_iter().for_each(|pid| signal(pid, Signal::CONT));
    }

    /// Returns the PIDs of the running server's processes, starting with the postmaster. The
    /// `postmaster.pid` file is of no use here, because the server runs in its own PID namespace.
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

    /// Returns a URL that connects as [`USER`] over the server's Unix socket.
    pub fn socket_url(&self) -> String {
        let dir = self.dir.path().display();
        let port = split_address(&self.address).1;
        format!("postgres://{USER}@/?host={dir}&port={port}")
    }

    /// Returns a command for a client tool that connects as the superuser over the Unix socket.
    fn client(&self, name: &str) -> Command {
        let mut command = Command::new(postgres_binary(name));
        command.arg("--host").arg(self.dir.path());
        command.args(["--port", split_address(&self.address).1, "--username=postgres"]);
        command
    }

    /// Appends lines to `postgresql.conf`. If a setting appears twice, the last line wins.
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
    /// Starts PgBouncer. It resets the session state after each transaction, so a client that
    /// relies on session state fails deterministically.
    pub fn start(server: &Postgres) -> Self {
        let dir = TempDir::with_prefix("etcdd-pgbouncer-").expect("a folder can be created");
        let address = free_address();
        let (host, port) = split_address(&address);
        let (server_host, server_port) = split_address(&server.address);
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

    /// Like [`Postgres::url`], but connects through PgBouncer.
    pub fn url(&self) -> String {
        url_for(&[&self.address])
    }
}

impl Drop for PgBouncer {
    fn drop(&mut self) {
        kill_server(&mut self.process);
    }
}

/// Returns a multi-host URL for the `postgres` database, including the password.
pub fn url_for(addresses: &[&str]) -> String {
    format!("postgres://{USER}:{PASSWORD}@{}/postgres", addresses.join(","))
}

/// Returns `url` with [`PASSWORD`] removed.
pub fn without_password(url: &str) -> String {
    url.replace(&format!(":{PASSWORD}@"), "@")
}

fn postgres_binary(name: &str) -> PathBuf {
    installed(&format!("postgresql/bin/{name}"))
}

/// Returns a command that runs `binary` as an unprivileged user, because PostgreSQL and PgBouncer
/// refuse to run as root. `unshare` maps the test's user to `daemon`, so the test's files stay
/// readable. When the first process exits, its children and shared memory are removed too.
fn unprivileged(binary: &Path) -> Command {
    let mut command = Command::new("unshare");
    command.args(["--map-user=daemon", "--map-group=daemon", "--pid", "--ipc", "--kill-child"]);
    command.arg(binary);
    command
}

/// Starts a server, and waits until it logs a line that contains `ready`.
fn start_server(command: &mut Command, ready: &str) -> Process {
    let process = Process::spawn(command, None);
    process.wait_for_line(ready, WAIT_MAX).unwrap_or_else(|error| panic!("{command:?}: {error}"));
    process
}

/// Kills the child of `unshare`, and waits for `unshare`, which exits only after the kernel has
/// killed every process in the namespace.
fn kill_server(unshare: &mut Process) {
    children(unshare.pid()).into_iter().for_each(|pid| signal(pid, Signal::KILL));
    unshare.wait(WAIT_MAX).expect("the server was killed");
}

/// Creates a CA (`ca.pem`) and the `server` and `client` certificates in `dir`.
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

/// Runs a command. Returns its stdout on success, and its stderr on failure.
fn run(command: &mut Command, input: &str) -> Result<String, String> {
    let result = output(command, input, WAIT_MAX);
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).trim().to_owned();
    if result.status.success() { Ok(text(&result.stdout)) } else { Err(text(&result.stderr)) }
}

/// Splits an address into host and port.
fn split_address(address: &str) -> (&str, &str) {
    address.split_once(':').expect("an address has a port")
}

fn signal(pid: u32, signal: Signal) {
    let pid = Pid::from_raw(pid.cast_signed()).expect("a process id is positive");
    // A backend process may have exited in the meantime.
    if let Err(error) = kill_process(pid, signal) {
        assert_eq!(error, rustix::io::Errno::SRCH, "signal {signal:?} to {pid:?}");
    }
}

fn children(parent: u32) -> Vec<u32> {
    let entries = fs::read_dir("/proc").expect("/proc is mounted").flatten();
    let pids = entries.filter_map(|entry| entry.file_name().to_str()?.parse().ok());
    pids.filter(|&pid| process_status(pid).is_some_and(|(_, found)| found == parent)).collect()
}

/// Returns the state and the parent PID of a process, or `None` if it has exited.
fn process_status(pid: u32) -> Option<(char, u32)> {
    let text = fs::read_to_string(format!("/proc/{pid}/stat")).ok()?;
    let mut fields = text.rsplit_once(") ")?.1.split(' ');
    Some((fields.next()?.chars().next()?, fields.next()?.parse().ok()?))
}
