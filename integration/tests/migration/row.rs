//! The live migration scenario for one etcd release: three members move to etcdd one by one, and
//! back. They use TLS and authentication, and serve a [`Workload`], whose invariants are checked
//! after each step.
//!
//! A cluster is "open" while etcd members may be in it, and "closed" after `etcdctl migrate
//! finish`.

use std::collections::BTreeMap;
use std::fs;
use std::process::Command;
use std::thread;

use harness::{client_tls_flags, loopback_ip, member_tls_flags};
use integration::{
    Cluster, Dialer, Etcdctl, JoinMode, Server, Tools, User, WAIT_MAX, Workload, eventually,
    succeed,
};
use tempfile::TempDir;
use tls::authority::{Authority, Subject};
use tls::{Connector, Settings};

const WRITERS: usize = 3;

/// The workload's user. The operator authenticates as root, by the common name in its certificate.
const USER: User = User("kube");

/// The cluster that is being migrated, and its workload.
struct MigrationScenario {
    workload: Workload,
    cluster: Cluster,
    etcd: Server,
    /// A member that misses this many writes needs a snapshot.
    far_behind: usize,
    step: CurrentStep,
    _certificates: TempDir,
}

/// The name of the current step. A failing test prints it after the logs of the members.
struct CurrentStep(&'static str);

/// Runs all steps with an installed release of etcd.
pub(crate) fn run(release: &str) {
    let mut scenario = MigrationScenario::start(Server::at(Tools::installed().etcd(release)));
    move_to_etcdd(&mut scenario);
    finish_and_reopen(&mut scenario);
    move_to_etcd(&mut scenario);
    scenario.step.begin("the keys of all members follow from the events");
    scenario.workload.finish(&mut scenario.cluster);
}

/// Migrates to etcdd. Afterwards, members 0, 1 and 3 run etcdd.
fn move_to_etcdd(scenario: &mut MigrationScenario) {
    scenario.step("the operator checks the cluster", |scenario| {
        scenario.workload.write_burst(scenario.far_behind);
        let report = scenario.migrate(&["check"]);
        assert_eq!(report.lines().last(), Some("ready to migrate"), "{report}");
        scenario.check_status("cluster: only etcd");
    });
    scenario.step("etcdd starts on the directory of a follower", |scenario| {
        scenario.cluster.make_leader(0);
        scenario.cluster.members[1].restart_as(Server::under_test());
        scenario.cluster.members[1].wait_for_log(&["the cluster is open for etcd"]);
        scenario.check_open();
    });
    // etcd does not trim its log for 30 s after it has sent a snapshot, so each leader sends one.
    scenario.step("etcd leads, and sends a snapshot to a killed etcdd", |scenario| {
        scenario.catch_up(2, 1)
    });
    scenario.step("etcdd leads, and sends a snapshot to a killed etcd", |scenario| {
        scenario.catch_up(1, 2)
    });
    scenario.step("etcdd is killed while it leads", |scenario| {
        scenario.cluster.make_leader(1);
        scenario.cluster.members[1].kill();
        scenario.workload.wait_for_more(WRITERS);
        scenario.cluster.members[1].start();
    });
    scenario.step("etcdd joins as a learner while etcd leads", |scenario| {
        scenario.join(Server::under_test(), 0, 1);
    });
    scenario.step("etcd is removed", |scenario| {
        scenario.cluster.remove(2);
        scenario.check_open();
    });
    scenario.step("etcd is killed while it leads, and etcdd starts on its directory", |scenario| {
        scenario.cluster.make_leader(0);
        let member = &mut scenario.cluster.members[0];
        member.kill();
        member.replace_binary(Server::under_test());
        member.start();
        scenario.check_open();
    });
}

fn finish_and_reopen(scenario: &mut MigrationScenario) {
    scenario.step("the operator closes the cluster", |scenario| {
        assert!(scenario.migrate(&["finish"]).contains("the cluster is closed"));
        scenario.check_status("cluster: closed");
    });
    scenario.step("the operator opens the cluster again", |scenario| {
        let version = scenario.etcd.minor_version();
        let output = scenario.migrate(&["reopen", "--etcd-version", &version]);
        assert!(output.contains(&format!("the cluster is open for etcd {version}")), "{output}");
        scenario.check_open();
    });
}

/// Migrates back to etcd. Afterwards, members 0, 1 and 4 run etcd.
fn move_to_etcd(scenario: &mut MigrationScenario) {
    scenario.step("etcd starts on the converted directory of a follower", |scenario| {
        scenario.cluster.make_leader(1);
        scenario.cluster.terminate(0);
        scenario.start_as_etcd(0);
        scenario.check_open();
    });
    scenario.step("etcd joins as a learner while etcdd leads", |scenario| {
        let etcd = scenario.etcd.clone();
        scenario.join(&etcd, 1, 0);
    });
    scenario.step("etcdd is removed while etcd leads", |scenario| {
        scenario.cluster.make_leader(4);
        scenario.cluster.remove(3);
        scenario.check_open();
    });
    scenario.step("etcdd is killed while it leads, and etcd starts on its directory", |scenario| {
        scenario.cluster.make_leader(1);
        scenario.cluster.members[1].kill();
        scenario.start_as_etcd(1);
        scenario.check_status("cluster: only etcd");
    });
}

impl MigrationScenario {
    fn start(etcd: Server) -> Self {
        let mut step = CurrentStep("");
        step.begin("etcd founds the cluster");
        let certificates = TempDir::with_prefix("etcdd-certificates-").expect("a temporary folder");
        let dialer = write_certificates(&certificates);
        let mut flags = member_tls_flags(certificates.path(), "member");
        flags.extend(["--bcrypt-cost=4", "--snapshot-count=100"].map(str::to_owned));
        // Before 3.6, etcd retains 5,000 log entries, and has no stable flag to change that.
        let has_flag = etcd.version >= (3, 6, 0);
        flags.extend(has_flag.then(|| "--snapshot-catchup-entries=100".to_owned()));
        let flags: Vec<&str> = flags.iter().map(String::as_str).collect();
        let mut cluster = Cluster::prepare_secured(&etcd, 3, &flags);
        cluster.secure_clients(&dialer, client_tls_flags(certificates.path(), "root"));
        cluster.start_etcd();
        if supports_auth(&etcd) {
            enable_auth(&cluster.etcdctl("3.5.1").to(&cluster.endpoints()[..1]));
        }
        let workload = Workload::start(&mut cluster, supports_auth(&etcd).then_some(USER), WRITERS);
        let far_behind = if has_flag { 300 } else { 5_500 };
        Self { workload, cluster, etcd, far_behind, step, _certificates: certificates }
    }

    /// Runs a step, and then checks the workload's invariants.
    fn step(&mut self, name: &'static str, action: impl FnOnce(&mut Self)) {
        self.step.begin(name);
        action(self);
        self.workload.check(&mut self.cluster);
    }

    /// Makes `leader` revoke an expired lease, and send a snapshot to the member `behind`, which
    /// already has data.
    fn catch_up(&mut self, leader: usize, behind: usize) {
        // Retry, because an election, or a leader that trims its log late, invalidates an attempt.
        eventually(3 * WAIT_MAX, "a snapshot", || {
            self.cluster.make_leader(leader);
            self.workload.let_a_lease_expire(&mut self.cluster);
            self.cluster.members[behind].kill();
            self.workload.write_burst(self.far_behind);
            // etcdd trims at most once a second, and a member can restart faster than that.
            let saved = self.cluster.members[leader].snapshots_saved();
            harness::until("the leader's next snapshot", || {
                self.workload.write_burst(WRITERS);
                self.cluster.members[leader].snapshots_saved() > saved
            });
            self.cluster.members[behind].start();
            self.workload.check(&mut self.cluster);
            let has_applied = self.cluster.members[behind].snapshots_applied() > 0;
            let is_still_leader = self.cluster.leader() == leader;
            (has_applied && is_still_leader).then_some(()).ok_or("the leader has not sent one")
        });
    }

    /// Adds a learner with an empty directory, and promotes it through a follower.
    fn join(&mut self, server: &Server, leader: usize, follower: usize) {
        self.cluster.make_leader(leader);
        let position = self.cluster.add(JoinMode::AsLearner);
        self.cluster.wait_until_listed(position);
        let member = &mut self.cluster.members[position];
        member.replace_binary(server);
        member.start();
        let what = "a snapshot, because the leader has trimmed its log";
        harness::until(what, || member.snapshots_applied() > 0);
        let through = [self.cluster.members[follower].client_url.clone()];
        let mut etcdctl = self.cluster.etcdctl("3.7").to(&through);
        // A follower can forward a token to the leader, but not a certificate.
        etcdctl.flags.extend(supports_auth(&self.etcd).then(|| "--user=root:root".to_owned()));
        self.cluster.promote_with(&etcdctl, position);
    }

    /// Converts the directory of a stopped etcdd in place, and starts etcd on it.
    fn start_as_etcd(&mut self, position: usize) {
        let member = &mut self.cluster.members[position];
        let mut etcdutl = Command::new(Server::under_test().sibling("etcdutl"));
        succeed(etcdutl.args(["convert", "--to", "etcd", "--data-dir"]).arg(&member.data_dir));
        member.replace_binary(&self.etcd);
        member.start();
    }

    /// Retries `etcdctl migrate` until it succeeds. It fails while a member connects to its peers.
    fn migrate(&mut self, arguments: &[&str]) -> String {
        let etcdctl = self.cluster.own_etcdctl().to(&self.cluster.running_endpoints());
        let arguments = [&["migrate"], arguments].concat();
        eventually(WAIT_MAX, &arguments.join(" "), || {
            let output = etcdctl.output(&arguments, "");
            let printed = String::from_utf8_lossy(&output.stdout).into_owned();
            assert!(!printed.contains("hashes: DIFFER"), "{printed}");
            let error = String::from_utf8_lossy(&output.stderr);
            if output.status.success() { Ok(printed) } else { Err(format!("{printed}{error}")) }
        })
    }

    fn check_open(&mut self) {
        self.check_status(&format!("cluster: open for etcd {}", self.etcd.minor_version()));
    }

    /// Waits until `migrate status` prints this line, equal hashes, and the release that each
    /// member runs.
    fn check_status(&mut self, line: &str) {
        let mut releases = BTreeMap::new();
        for position in self.cluster.running() {
            let member = &self.cluster.members[position];
            let (major, minor, patch) = member.server().version;
            let etcd = format!("etcd {major}.{minor}.{patch}");
            let release = if member.server().is_etcdd() { "etcdd".to_owned() } else { etcd };
            releases.insert(member.name.clone(), release);
        }
        eventually(WAIT_MAX, line, || {
            let status = self.migrate(&["status"]);
            let has_row = |(name, release): (&String, &String)| {
                status
                    .lines()
                    .any(|status_line| status_line.contains(name) && status_line.contains(release))
            };
            let texts = [line, "hashes: equal at revision", "next: "];
            let is_expected =
                releases.iter().all(has_row) && texts.iter().all(|it| status.contains(it));
            if is_expected { Ok(()) } else { Err(status) }
        });
    }
}

impl CurrentStep {
    fn begin(&mut self, name: &'static str) {
        println!("step: {name}");
        self.0 = name;
    }
}

impl Drop for CurrentStep {
    fn drop(&mut self) {
        if thread::panicking() {
            eprintln!("the step that has failed: {}", self.0);
        }
    }
}

/// Returns whether a mixed cluster with this etcd release supports authentication. With 3.4 it does
/// not.
fn supports_auth(etcd: &Server) -> bool {
    etcd.version >= (3, 5, 0)
}

/// Writes a CA, and certificates for `member` and `root`. Returns a dialer for root.
fn write_certificates(directory: &TempDir) -> Dialer {
    let ca = Authority::new("an authority");
    let trusted = directory.path().join("ca.pem");
    fs::write(&trusted, ca.certificate()).expect("the file can be written");
    let host = loopback_ip();
    let member = Subject { hosts: &["127.0.0.1", &host], ..Subject::here("member") };
    ca.certify(member).write(directory.path(), "member");
    let own = Some(ca.certify(Subject::here("root")).write(directory.path(), "root"));
    let settings = Settings { own, trusted: Some(trusted), ..Settings::default() };
    let connector = Connector::new(&settings, &[b"h2"]);
    Dialer::new(move |endpoint| {
        let connector = connector.clone();
        async move { endpoint.connect_with_connector(connector).await }
    })
}

fn enable_auth(etcdctl: &Etcdctl) {
    let User(name) = USER;
    for command in [
        "user add root:root".to_owned(),
        format!("user add {name}:{name}"),
        format!("role add {name}"),
        format!("role grant-permission {name} readwrite {} --prefix", Workload::PREFIX),
        format!("user grant-role {name} {name}"),
        "auth enable".to_owned(),
    ] {
        let words: Vec<&str> = command.split(' ').collect();
        eventually(WAIT_MAX, &command, || match etcdctl.try_run(&words) {
            // An attempt that has timed out may have been executed.
            Err(error) if !error.contains("already exists") => Err(error),
            _ => Ok(()),
        });
    }
}
