//! The cluster under test in one nemesis run: its machines, network, PostgreSQL server, gRPC proxy
//! and clients. All files of the run are in the current directory.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;
use std::{fs, iter, thread};

use harness::postgres::Postgres;
use harness::{Process, WAIT_MAX, client_tls_flags, eventually, member_tls_flags, output};
use integration::Tools;
use nemesis::{GoClients, LinkQuality, SimulatedNetwork};
use rustix::process::Signal;
use tls::authority::{Authority, Certified, Subject};

use crate::autopilot::{self, AutopilotStatus};
use crate::machine::{Machine, Role, ServerBinary};
use crate::plan::{Pacing, Security, Setup, SetupKind, Traffic};

/// The directory that holds all certificates.
pub(crate) const TLS_DIR: &str = "tls";
pub(crate) const PASSWORD: &str = "secret";
/// The pause between retries. Most failures last for seconds, and each attempt starts processes or
/// opens connections.
pub(crate) const RETRY_PAUSE: Duration = Duration::from_millis(400);
const PROXY: &str = "127.0.0.1:23790";

/// The default member flags. The Raft log is trimmed so often that a member needs a snapshot after
/// a few seconds of downtime.
const FLAGS: [&str; 5] = [
    "--snapshot-count=40",
    "--snapshot-catchup-entries=10",
    "--watch-progress-notify-interval=1s",
    "--max-learners=3",
    "--bcrypt-cost=4",
];

/// The flags for [`SetupKind::CatchUp`].
const CATCH_UP_FLAGS: [&str; 4] = [
    "--snapshot-count=500",
    "--snapshot-rate-limit=500kB",
    "--watch-progress-notify-interval=1s",
    "--bcrypt-cost=4",
];

pub(crate) struct Cluster {
    pub(crate) setup: Setup,
    pub(crate) clients: GoClients,
    /// The flags for all members, in addition to those that the setup requires.
    pub(crate) flags: &'static [&'static str],
    proxy: Option<Process>,
    /// All machines, including one spare. With the autopilot, the spare runs a read replica.
    pub(crate) machines: Vec<Machine>,
    pub(crate) database: Option<Postgres>,
    pub(crate) network: SimulatedNetwork,
    /// The binary to which members can roll back until an upgrade or migration is finished.
    pub(crate) rollback_binary: Option<ServerBinary>,
    /// The initial cluster token, or the cluster's name in the PostgreSQL journal. A restore
    /// changes it.
    pub(crate) token: String,
    /// Whether commands are expected to fail, in which case `etcdctl` uses short timeouts.
    pub(crate) expects_failures: bool,
    ca: Authority,
    bin_dir: PathBuf,
}

impl Cluster {
    pub(crate) fn new(setup: Setup, seed: u64, pacing: Pacing, bin_dir: &Path) -> Self {
        let count = setup.voters + setup.replicas + 1;
        let network = SimulatedNetwork::create(count, LinkQuality { seed, ..LinkQuality::PERFECT })
            .expect("networks are made");
        let namespaces = network.namespaces().iter().cloned().enumerate();
        let machines =
            namespaces.map(|(at, namespace)| Machine::new(format!("m{at}"), namespace, &setup));
        let mut flags =
            vec![format!("--seed={seed}"), "--rate=12".to_owned(), "--watchers=3".to_owned()];
        flags.extend((pacing == Pacing::Adaptive).then(|| "--backlog=6".to_owned()));
        if setup.security != Security::Off {
            flags.push(format!("--certificates={TLS_DIR}"));
        }
        if setup.security == Security::TlsAndUsers {
            flags.push(format!("--password={PASSWORD}"));
        }
        Self {
            clients: match setup.traffic {
                Traffic::Own => GoClients::spawn(Path::new("."), &flags),
                Traffic::Robustness => GoClients::spawn_robustness(Path::new(".")),
            },
            flags: if setup.kind == SetupKind::CatchUp { &CATCH_UP_FLAGS } else { &FLAGS },
            proxy: None,
            machines: machines.collect(),
            database: (setup.kind == SetupKind::Journal).then(Postgres::start),
            rollback_binary: match setup.kind {
                SetupKind::Raft
                | SetupKind::Journal
                | SetupKind::Autopilot
                | SetupKind::CatchUp => None,
                SetupKind::MixedWithRelease => Some(ServerBinary::OldRelease),
                SetupKind::MixedWithEtcd | SetupKind::Etcd => Some(ServerBinary::Etcd),
            },
            token: "nemesis".to_owned(),
            expects_failures: false,
            ca: Authority::new("nemesis"),
            bin_dir: bin_dir.to_owned(),
            network,
            setup,
        }
    }

    /// Starts the voters, and enables authentication and the proxy if the setup has them.
    pub(crate) fn bootstrap(&mut self) {
        self.write_certificates();
        for (at, machine) in self.machines[..self.setup.voters].iter_mut().enumerate() {
            machine.role = Role::Voter;
            machine.is_enabled = true;
            let old_binary =
                self.rollback_binary.filter(|_| at > 0 || self.setup.kind == SetupKind::Etcd);
            machine.binary = old_binary.unwrap_or(ServerBinary::Current);
        }
        if self.setup.kind == SetupKind::Autopilot {
            fs::create_dir(autopilot::BACKUPS).expect("the folder is writable");
            for machine in &mut self.machines[self.setup.voters..] {
                machine.role = Role::Replica;
                machine.is_enabled = true;
            }
        }
        self.wait_until_healthy();
        if self.setup.security == Security::TlsAndUsers {
            for command in [&format!("user add root:{PASSWORD}"), "auth enable"] {
                eventually(WAIT_MAX, command, || match self.etcdctl(&self.members(), command) {
                    Err(error) if !error.contains("already exists") => Err(error),
                    _ => Ok(()),
                });
            }
        }
        if self.setup.has_proxy {
            self.start_proxy();
        }
    }

    /// Writes 3 MB of history, because the log that a leader retains for a lagging peer is limited
    /// to the size of its store.
    pub(crate) fn add_history(&self) {
        let value: String = iter::repeat_with(fastrand::alphanumeric).take(100_000).collect();
        for command in iter::repeat_n(&*format!("put history {value}"), 30).chain(["del history"]) {
            eventually(WAIT_MAX, "a write", || self.etcdctl(&self.members(), command));
        }
    }

    /// Returns the indexes of the machines that are not spare.
    pub(crate) fn members(&self) -> Vec<usize> {
        (0..self.machines.len()).filter(|&at| self.machines[at].role != Role::Spare).collect()
    }

    pub(crate) fn with_role(&self, role: Role) -> Vec<usize> {
        (0..self.machines.len()).filter(|&at| self.machines[at].role == role).collect()
    }

    /// Returns the members that run etcd or an earlier etcdd release.
    pub(crate) fn not_upgraded(&self) -> Vec<usize> {
        let members = self.members().into_iter();
        members.filter(|&at| self.machines[at].binary != ServerBinary::Current).collect()
    }

    pub(crate) fn urls(&self, positions: &[usize]) -> String {
        positions.iter().map(|&at| &*self.machines[at].client_url).collect::<Vec<_>>().join(",")
    }

    /// Returns the endpoints that the clients connect to.
    pub(crate) fn endpoints(&self) -> String {
        if self.setup.has_proxy { PROXY.to_owned() } else { self.urls(&self.members()) }
    }

    /// Returns the flags that identify the cluster, for starting a member or restoring a snapshot.
    pub(crate) fn identity_flags(&self) -> [String; 2] {
        let token = &self.token;
        if let Some(database) = &self.database {
            let url = database.socket_url();
            return [
                format!("--journal={url}&dbname=postgres"),
                format!("--journal-cluster={token}"),
            ];
        }
        let members = self.members().into_iter().map(|at| &self.machines[at]);
        let list: Vec<_> = members.map(|it| format!("{}={}", it.name, it.peer_url)).collect();
        [
            format!("--initial-cluster={}", list.join(",")),
            format!("--initial-cluster-token={token}"),
        ]
    }

    /// Starts a member if it is enabled and not running.
    pub(crate) fn supervise(&mut self, at: usize) {
        if self.machines[at].is_running() || !self.machines[at].is_enabled {
            return;
        }
        let mut flags = [self.flags, self.setup.components].concat();
        if self.database.is_some() {
            flags.extend(["--consensus=journal", "--journal-checkpoint-bytes=8192"]);
        }
        let mut flags: Vec<_> = flags.into_iter().map(str::to_owned).collect();
        if self.setup.kind == SetupKind::Autopilot {
            self.machines[at].join_flags = autopilot::flags(&self.machines, self.setup.voters);
        } else {
            let is_replica = self.machines[at].role == Role::Replica;
            flags.extend(is_replica.then(|| "--learner-serves".to_owned()));
            flags.extend(self.identity_flags());
        }
        if self.setup.security != Security::Off {
            flags.extend(member_tls_flags(Path::new(TLS_DIR), &self.machines[at].name));
        }
        let binary = self.path_of(self.machines[at].binary);
        self.machines[at].spawn(&binary, &flags);
    }

    pub(crate) fn supervise_all(&mut self) {
        (0..self.machines.len()).for_each(|at| self.supervise(at));
        assert!(!self.proxy.as_mut().is_some_and(Process::has_exited), "the proxy has exited");
    }

    pub(crate) fn kill_all(&mut self) {
        self.machines.iter_mut().for_each(|machine| machine.stop(Signal::KILL));
    }

    /// Waits until all members serve requests. Returns the index of the leader.
    pub(crate) fn wait_until_healthy(&mut self) -> usize {
        let command = format!("ready {}", self.urls(&self.members()));
        eventually(WAIT_MAX, "all members serve without faults", || {
            self.supervise_all();
            let leader =
                self.try_command_clients(&command).inspect_err(|_| thread::sleep(RETRY_PAUSE))?;
            if self.setup.kind == SetupKind::Autopilot {
                self.check_reconciled(self.setup.voters)
                    .inspect_err(|_| thread::sleep(RETRY_PAUSE))?;
            }
            let leader = self.machines.iter().position(|machine| machine.client_url == leader);
            leader.ok_or("no member leads".to_owned())
        })
    }

    /// Checks that the autopilot has reached `voters` voters, and has nothing left to do.
    pub(crate) fn check_reconciled(&mut self, voters: usize) -> Result<(), String> {
        let status = self.etcdctl(&self.members(), "autopilot status -w json")?;
        let status = AutopilotStatus(serde_json::from_str(&status).expect("the status is JSON"));
        status.assign_roles(&mut self.machines, voters)
    }

    /// Sends a command to the Go clients, and panics if it fails.
    pub(crate) fn command_clients(&mut self, command: &str) -> String {
        self.clients.run_command(command).unwrap_or_else(|error| panic!("{error}"))
    }

    /// Sends a command to the Go clients. The command may fail, but a safety violation panics.
    pub(crate) fn try_command_clients(&mut self, command: &str) -> Result<String, String> {
        self.clients
            .run_command(command)
            .inspect_err(|why| assert!(!why.contains("violation"), "{why}"))
    }

    /// Runs our `etcdctl` as the root user against the members at `positions`.
    pub(crate) fn etcdctl(&self, positions: &[usize], arguments: &str) -> Result<String, String> {
        let mut command = Command::new(self.bin_dir.join("etcdctl"));
        command.arg(format!("--endpoints={}", self.urls(positions)));
        command.args(["--command-timeout", if self.expects_failures { "3s" } else { "25s" }]);
        command.args(["--dial-timeout", if self.expects_failures { "2s" } else { "10s" }]);
        if self.setup.security != Security::Off {
            command.args(client_tls_flags(Path::new(TLS_DIR), "root"));
        }
        run(command.args(arguments.split_whitespace()))
    }

    pub(crate) fn etcdutl(&self, arguments: &str) -> Result<String, String> {
        let binary = match self.setup.kind {
            SetupKind::Etcd => harness::installed("etcd-3.7/bin/etcdutl"),
            _ => self.bin_dir.join("etcdutl"),
        };
        run(Command::new(binary).args(arguments.split_whitespace()))
    }

    pub(crate) fn issue_certificate(&self, at: usize) -> Certified {
        let Machine { name, namespace, .. } = &self.machines[at];
        let hosts = &[&*namespace.client_host, &*namespace.peer_host];
        self.ca.certify(Subject { hosts, ..Subject::here(name) })
    }

    fn write_certificates(&self) {
        let dir = Path::new(TLS_DIR);
        fs::create_dir(dir).expect("the folder is writable");
        fs::write(dir.join("ca.pem"), self.ca.certificate()).expect("it is writable");
        // The proxy rejects a client certificate that has a common name, so `client` has none.
        for (file, name) in [("root", "root"), ("proxy", "proxy"), ("client", "")] {
            self.ca.certify(Subject::here(name)).write(dir, file);
        }
        for (at, machine) in self.machines.iter().enumerate() {
            self.issue_certificate(at).write(dir, &machine.name);
        }
    }

    fn start_proxy(&mut self) {
        let all: Vec<_> = (0..self.machines.len()).collect();
        let mut command = Command::new(self.path_of(self.machines[0].binary));
        command.args(["grpc-proxy", "start", "--listen-addr", PROXY, "--endpoints"]);
        command.arg(self.urls(&all));
        if self.setup.security != Security::Off {
            command.args(client_tls_flags(Path::new(TLS_DIR), "client"));
            command.args(&member_tls_flags(Path::new(TLS_DIR), "proxy")[..3]);
        }
        self.proxy = Some(Process::spawn(&mut command, Some(Path::new("proxy.log"))));
    }

    fn path_of(&self, binary: ServerBinary) -> PathBuf {
        match binary {
            ServerBinary::Current => self.bin_dir.join("etcdd"),
            ServerBinary::OldRelease => self.bin_dir.join("release"),
            ServerBinary::Etcd => Tools::installed().etcd_3_7(),
        }
    }
}

/// Runs a command. Returns its stdout on success, and the last line of its stderr on failure.
fn run(command: &mut Command) -> Result<String, String> {
    let result = output(command, "", WAIT_MAX);
    let [out, err] = [&result.stdout, &result.stderr].map(|bytes| String::from_utf8_lossy(bytes));
    let error = || err.lines().last().unwrap_or(&out).to_owned();
    if result.status.success() { Ok(out.into_owned()) } else { Err(error()) }
}
