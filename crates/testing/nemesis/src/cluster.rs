//! The machines of a run, with their network, database, proxy and clients. All files of the run are
//! in the current directory.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;
use std::{fs, iter, thread};

use harness::postgres::Postgres;
use harness::{PATIENCE, Process, client_tls_flags, eventually, member_tls_flags, output};
use integration::Tools;
use nemesis::{GoClients, Link, Weather};
use rustix::process::Signal;
use tls::authority::{Authority, Certified, Subject};

use crate::autopilot::{self, AutopilotStatus};
use crate::machine::{Machine, Program, Role};
use crate::plan::{Kind, Pace, Security, Setup};

/// The folder with all certificates.
pub(crate) const TLS: &str = "tls";
pub(crate) const PASSWORD: &str = "secret";
/// Most refusals last for seconds, and each attempt starts programs or connections.
pub(crate) const RETRY_PAUSE: Duration = Duration::from_millis(400);
const PROXY: &str = "127.0.0.1:23790";

/// The log is trimmed so often that a member needs a snapshot after some seconds of absence.
const FLAGS: [&str; 5] = [
    "--snapshot-count=40",
    "--snapshot-catchup-entries=10",
    "--watch-progress-notify-interval=1s",
    "--max-learners=3",
    "--bcrypt-cost=4",
];

/// The flags for [`Kind::CatchUp`].
const CATCH_UP_FLAGS: [&str; 4] = [
    "--snapshot-count=500",
    "--snapshot-rate-limit=500kB",
    "--watch-progress-notify-interval=1s",
    "--bcrypt-cost=4",
];

pub(crate) struct Cluster {
    pub(crate) setup: Setup,
    pub(crate) clients: GoClients,
    /// The flags of all members, besides those that the setup needs.
    pub(crate) flags: &'static [&'static str],
    proxy: Option<Process>,
    /// One of them is spare. With the autopilot, that one is a replica.
    pub(crate) machines: Vec<Machine>,
    pub(crate) database: Option<Postgres>,
    pub(crate) link: Link,
    /// The program to which members can go back, until an upgrade or a migration is finished.
    pub(crate) former: Option<Program>,
    /// The cluster's token, or its name in the journal. A restore changes it.
    pub(crate) token: String,
    /// Whether the operator expects commands to fail, and so gives them up early.
    pub(crate) is_impatient: bool,
    authority: Authority,
    programs: PathBuf,
}

impl Cluster {
    pub(crate) fn new(setup: Setup, seed: u64, pace: Pace, programs: &Path) -> Self {
        let count = setup.voters + setup.replicas + 1;
        let link = Link::make(count, Weather { seed, ..Weather::CALM }).expect("networks are made");
        let places = link.places().iter().cloned().enumerate();
        let machines = places.map(|(at, place)| Machine::new(format!("m{at}"), place, &setup));
        let mut flags =
            vec![format!("--seed={seed}"), "--rate=12".to_owned(), "--watchers=3".to_owned()];
        flags.extend((pace == Pace::Checked).then(|| "--backlog=6".to_owned()));
        if setup.security != Security::Off {
            flags.push(format!("--certificates={TLS}"));
        }
        if setup.security == Security::TlsAndUsers {
            flags.push(format!("--password={PASSWORD}"));
        }
        Self {
            clients: GoClients::spawn(Path::new("."), &flags),
            flags: if setup.kind == Kind::CatchUp { &CATCH_UP_FLAGS } else { &FLAGS },
            proxy: None,
            machines: machines.collect(),
            database: (setup.kind == Kind::Journal).then(Postgres::start),
            former: match setup.kind {
                Kind::Raft | Kind::Journal | Kind::Autopilot | Kind::CatchUp => None,
                Kind::BesideRelease => Some(Program::Release),
                Kind::BesideEtcd | Kind::Etcd => Some(Program::Etcd),
            },
            token: "nemesis".to_owned(),
            is_impatient: false,
            authority: Authority::new("nemesis"),
            programs: programs.to_owned(),
            link,
            setup,
        }
    }

    /// Starts the voters and the proxy, and enables authentication.
    pub(crate) fn bootstrap(&mut self) {
        self.write_certificates();
        for (at, machine) in self.machines[..self.setup.voters].iter_mut().enumerate() {
            (machine.role, machine.is_enabled) = (Role::Voter, true);
            let former = self.former.filter(|_| at > 0 || self.setup.kind == Kind::Etcd);
            machine.program = former.unwrap_or(Program::Current);
        }
        if self.setup.kind == Kind::Autopilot {
            fs::create_dir(autopilot::BACKUPS).expect("the folder is writable");
            for machine in &mut self.machines[self.setup.voters..] {
                (machine.role, machine.is_enabled) = (Role::Replica, true);
            }
        }
        self.settle();
        if self.setup.security == Security::TlsAndUsers {
            for command in [&format!("user add root:{PASSWORD}"), "auth enable"] {
                eventually(PATIENCE, command, || match self.etcdctl(&self.members(), command) {
                    Err(error) if !error.contains("already exists") => Err(error),
                    _ => Ok(()),
                });
            }
        }
        if self.setup.has_proxy {
            self.start_proxy();
        }
    }

    /// Adds 3 MB of history, because a leader keeps no more log for a peer than its store's size.
    pub(crate) fn add_history(&self) {
        let value: String = iter::repeat_with(fastrand::alphanumeric).take(100_000).collect();
        for command in iter::repeat_n(&*format!("put history {value}"), 30).chain(["del history"]) {
            eventually(PATIENCE, "a write", || self.etcdctl(&self.members(), command));
        }
    }

    /// The positions of the machines that are not spare.
    pub(crate) fn members(&self) -> Vec<usize> {
        (0..self.machines.len()).filter(|&at| self.machines[at].role != Role::Spare).collect()
    }

    pub(crate) fn with_role(&self, role: Role) -> Vec<usize> {
        (0..self.machines.len()).filter(|&at| self.machines[at].role == role).collect()
    }

    /// The members that run etcd or the last release.
    pub(crate) fn not_upgraded(&self) -> Vec<usize> {
        let members = self.members().into_iter();
        members.filter(|&at| self.machines[at].program != Program::Current).collect()
    }

    pub(crate) fn urls(&self, positions: &[usize]) -> String {
        positions.iter().map(|&at| &*self.machines[at].client_url).collect::<Vec<_>>().join(",")
    }

    /// The endpoints of the clients.
    pub(crate) fn endpoints(&self) -> String {
        if self.setup.has_proxy { PROXY.to_owned() } else { self.urls(&self.members()) }
    }

    /// The flags that name the cluster, for a start or a restore.
    pub(crate) fn identity(&self) -> [String; 2] {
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

    /// Starts a member if it is enabled and does not run.
    pub(crate) fn supervise(&mut self, at: usize) {
        if self.machines[at].is_running() || !self.machines[at].is_enabled {
            return;
        }
        let mut flags = [self.flags, self.setup.parts].concat();
        if self.database.is_some() {
            flags.extend(["--consensus=journal", "--journal-checkpoint-bytes=8192"]);
        }
        let mut flags: Vec<_> = flags.into_iter().map(str::to_owned).collect();
        if self.setup.kind == Kind::Autopilot {
            self.machines[at].joining = autopilot::flags(&self.machines, self.setup.voters);
        } else {
            let is_replica = self.machines[at].role == Role::Replica;
            flags.extend(is_replica.then(|| "--learner-serves".to_owned()));
            flags.extend(self.identity());
        }
        if self.setup.security != Security::Off {
            flags.extend(member_tls_flags(Path::new(TLS), &self.machines[at].name));
        }
        let program = self.path_of(self.machines[at].program);
        self.machines[at].spawn(&program, &flags);
    }

    pub(crate) fn supervise_all(&mut self) {
        (0..self.machines.len()).for_each(|at| self.supervise(at));
        assert!(!self.proxy.as_mut().is_some_and(Process::has_ended), "the proxy has exited");
    }

    pub(crate) fn kill_all(&mut self) {
        self.machines.iter_mut().for_each(|machine| machine.stop(Signal::KILL));
    }

    /// Waits until all members serve. Returns the leader's position.
    pub(crate) fn settle(&mut self) -> usize {
        let command = format!("ready {}", self.urls(&self.members()));
        eventually(PATIENCE, "all members serve without faults", || {
            self.supervise_all();
            let leader = self.try_ask(&command).inspect_err(|_| thread::sleep(RETRY_PAUSE))?;
            if self.setup.kind == Kind::Autopilot {
                self.check_reconciled(self.setup.voters)
                    .inspect_err(|_| thread::sleep(RETRY_PAUSE))?;
            }
            let leader = self.machines.iter().position(|machine| machine.client_url == leader);
            leader.ok_or("no member leads".to_owned())
        })
    }

    /// Checks that the autopilot has reached this many voters, and has nothing left to do.
    pub(crate) fn check_reconciled(&mut self, voters: usize) -> Result<(), String> {
        let status = self.etcdctl(&self.members(), "autopilot status -w json")?;
        let status = AutopilotStatus(serde_json::from_str(&status).expect("the status is JSON"));
        status.assign(&mut self.machines, voters)
    }

    /// Sends a command to the clients that must succeed.
    pub(crate) fn ask(&mut self, command: &str) -> String {
        self.clients.ask(command).unwrap_or_else(|error| panic!("{error}"))
    }

    /// Sends a command to the clients that may fail, but not with a violation of safety.
    pub(crate) fn try_ask(&mut self, command: &str) -> Result<String, String> {
        self.clients.ask(command).inspect_err(|why| assert!(!why.contains("violation"), "{why}"))
    }

    /// Runs our `etcdctl` as root against these members.
    pub(crate) fn etcdctl(&self, positions: &[usize], words: &str) -> Result<String, String> {
        let mut command = Command::new(self.programs.join("etcdctl"));
        command.arg(format!("--endpoints={}", self.urls(positions)));
        command.args(["--command-timeout", if self.is_impatient { "3s" } else { "25s" }]);
        command.args(["--dial-timeout", if self.is_impatient { "2s" } else { "10s" }]);
        if self.setup.security != Security::Off {
            command.args(client_tls_flags(Path::new(TLS), "root"));
        }
        run(command.args(words.split_whitespace()))
    }

    pub(crate) fn etcdutl(&self, words: &str) -> Result<String, String> {
        let program = match self.setup.kind {
            Kind::Etcd => harness::installed("etcd-3.7/bin/etcdutl"),
            _ => self.programs.join("etcdutl"),
        };
        run(Command::new(program).args(words.split_whitespace()))
    }

    pub(crate) fn certify(&self, at: usize) -> Certified {
        let Machine { name, place, .. } = &self.machines[at];
        let hosts = &[&*place.client_host, &*place.peer_host];
        self.authority.certify(Subject { hosts, ..Subject::here(name) })
    }

    fn write_certificates(&self) {
        let folder = Path::new(TLS);
        fs::create_dir(folder).expect("the folder is writable");
        fs::write(folder.join("ca.pem"), self.authority.certificate()).expect("it is writable");
        // A proxy refuses to use a certificate with a common name.
        for (file, name) in [("root", "root"), ("proxy", "proxy"), ("client", "")] {
            self.authority.certify(Subject::here(name)).write(folder, file);
        }
        for (at, machine) in self.machines.iter().enumerate() {
            self.certify(at).write(folder, &machine.name);
        }
    }

    fn start_proxy(&mut self) {
        let all: Vec<_> = (0..self.machines.len()).collect();
        let mut command = Command::new(self.path_of(self.machines[0].program));
        command.args(["grpc-proxy", "start", "--listen-addr", PROXY, "--endpoints"]);
        command.arg(self.urls(&all));
        if self.setup.security != Security::Off {
            command.args(client_tls_flags(Path::new(TLS), "client"));
            command.args(&member_tls_flags(Path::new(TLS), "proxy")[..3]);
        }
        self.proxy = Some(Process::spawn(&mut command, Some(Path::new("proxy.log"))));
    }

    fn path_of(&self, program: Program) -> PathBuf {
        match program {
            Program::Current => self.programs.join("etcdd"),
            Program::Release => self.programs.join("release"),
            Program::Etcd => Tools::installed().etcd_3_7(),
        }
    }
}

/// Returns the output of a command, or the last line of its errors.
fn run(command: &mut Command) -> Result<String, String> {
    let ended = output(command, "", PATIENCE);
    let [out, err] = [&ended.stdout, &ended.stderr].map(|bytes| String::from_utf8_lossy(bytes));
    let error = || err.lines().last().unwrap_or(&out).to_owned();
    if ended.status.success() { Ok(out.into_owned()) } else { Err(error()) }
}
