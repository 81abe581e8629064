//! Tests `etcdctl doctor` on clusters with an autopilot, which manages membership, certificates and
//! scheduled backups.

use std::fs;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::process::Command;

use integration::{Cluster, Etcdctl, Process, Server, WAIT_MAX, eventually, free_address};
use tempfile::TempDir;

use super::Report;

/// These findings depend on the machine that runs the test.
const IGNORE: &str =
    "--ignore=slow-syncs,slow-round-trips,leader-changes,disk-filling,quota-filling";

/// A cluster created with `etcdd init` and `etcdd join`.
pub(crate) struct Machines {
    processes: Vec<Process>,
    endpoints: Vec<String>,
    temp_dir: TempDir,
}

impl Machines {
    /// Starts `count` machines, one after the other, and passes `flags` to all of them.
    pub(crate) fn start(count: usize, flags: &[&str]) -> Self {
        let server = Server::under_test();
        let temp_dir = TempDir::new().expect("a folder is made");
        let mut this = Self { processes: Vec::new(), endpoints: Vec::new(), temp_dir };
        for position in 0..count {
            let address = eventually(WAIT_MAX, "two adjacent ports", || {
                let free = || free_address().parse::<SocketAddr>().expect("it is an address");
                let clients = free();
                let peers = free();
                if clients.port() + 1 == peers.port() { Ok(clients) } else { Err(peers) }
            });
            // The token from `init` admits only the machines of the three voters.
            if position == 3 {
                let token = this.etcdctl("root.pem", "root.pem").run(&["token", "create"]);
                fs::write(this.temp_dir.path().join("token"), token).expect("it is writable");
            }
            let mut command = Command::new(server.sibling("etcdd"));
            command.current_dir(&this.temp_dir).arg(if position == 0 { "init" } else { "join" });
            command.args([format!("--name=m{position}"), format!("--dir=m{position}")]);
            command.args([
                format!("--address={}", address.ip()),
                format!("--port={}", address.port()),
            ]);
            let process =
                Process::spawn(command.args(["--token-file=token", "--"]).args(flags), None);
            process.wait_for_line(server.ready_line(), WAIT_MAX).expect("the member starts");
            this.processes.push(process);
            this.endpoints.push(format!("https://{address}"));
        }
        this
    }

    pub(crate) fn directory(&self, position: usize) -> PathBuf {
        self.temp_dir.path().join(format!("m{position}"))
    }

    /// Returns an `etcdctl` that uses the given certificate and key files from the first machine's
    /// directory.
    fn etcdctl(&self, certificate: &str, key: &str) -> Etcdctl {
        let files = [("cacert", "ca.crt"), ("cert", certificate), ("key", key)];
        let flag = |(flag, file)| format!("--{flag}={}", self.directory(0).join(file).display());
        let path = Server::under_test().sibling("etcdctl");
        Etcdctl { path, endpoints: self.endpoints[..1].to_vec(), flags: files.map(flag).into() }
    }
}

#[test]
fn the_advice_for_an_init_cluster_does_not_conflict_with_its_autopilot() {
    let mut machines = Machines::start(4, &["--certificate-life=1h"]);
    let ctl = machines.etcdctl("root.pem", "root.pem");
    let unscheduled = Report::wait_for(&ctl, &[], &["backup-unscheduled"]);
    let target = machines.temp_dir.path().join("backups").display().to_string();
    ctl.run(&["backup", "save", &target]);
    Report::wait_for(&ctl, &["--backup", &target], &["!backup-unscheduled", "!backup-missing"]);
    super::run_in_shell(&unscheduled.command(
        "backup-unscheduled",
        "config set",
        &[("TARGET", &target)],
    ));
    let report = eventually(WAIT_MAX, "all checks without a finding", || {
        let report = Report::run(&ctl, &[IGNORE])?;
        let is_clean = report.findings().is_empty() && report.0["unchecked"][0].is_null();
        if is_clean { Ok(report) } else { Err(report.0.to_string()) }
    });

    // The autopilot does not renew user certificates.
    let directory = format!("--dir={}", machines.directory(0).display());
    ctl.run(&["cert", "issue", "app", "--role=root", "--life=1h", &directory]);
    let app = machines.etcdctl("client-app.crt", "client-app.key");
    let expiring = Report::wait_for(&app, &[], &["certificate-expiry"]);
    let filled = [("--dir=DIRECTORY", directory.as_str())];
    super::run_in_shell(&expiring.command("certificate-expiry", "cert issue", &filled));

    eventually(WAIT_MAX, "a drain", || ctl.try_run(&["member", "drain", "m0"]));
    let patterns = ["member-drained m0", "!member-down", "!certificate-expiry"];
    Report::wait_for(&app, &[], &patterns).follow("member-drained", "--undo");

    let replica = (0..4).find(|at| report.0["survey"]["members"][at]["isReplica"] == true);
    machines.processes[replica.expect("one member is a replica")].kill();
    ctl.run(&["autopilot", "set", "--voters=2"]);
    let patterns = ["member-down", "even-voters", "!learner-for-long", "!member-drained"];
    let report = Report::wait_for(&ctl, &["--threshold=learner-age=1ms"], &patterns);
    for id in ["member-down", "even-voters", "no-fault-tolerance"] {
        assert!(!report.commands(id).concat().contains(" member "), "{:#}", report.finding(id));
    }
    super::run_in_shell(&report.command("even-voters", "autopilot set", &[("NUMBER", "3")]));
    Report::wait_for(&ctl, &[], &["!even-voters"]);
}

#[test]
fn scheduled_backups_are_checked_without_a_flag() {
    let mut cluster = Cluster::prepare(Server::under_test(), 1, &["--backup-interval=1s"]);
    let ctl = cluster.own_etcdctl();
    let target = cluster.path().join("backups");
    cluster.members[0].add_flag(format!("--backup-target={}", target.display()));
    cluster.start_all();
    let events =
        Report::wait_for(&ctl, &[], &["backup-missing"]).follow("backup-missing", "events");
    assert!(events.contains("failed to"), "{events}");

    fs::create_dir(&target).expect("the folder of the cluster is writable");
    let flag = format!("--backup={}", target.display());
    let report = Report::wait_for(&ctl, &[&flag], &["!backup-missing", "!backup-old"]);
    assert!(report.0["facts"].to_string().contains("the newest scheduled backup is"), "{report:?}");

    // Retry, because a backup that has just started can recreate the directory.
    eventually(WAIT_MAX, "a file in place of the target", || {
        fs::remove_dir_all(&target).and_then(|()| fs::write(&target, ""))
    });
    Report::wait_for(&ctl, &[], &["backup-old"]).check_mentions("backup-old", "seconds old");
}

#[test]
fn a_member_that_cannot_read_the_backups_is_reported() {
    let mut cluster = Cluster::prepare(Server::under_test(), 2, &["--backup-keep-for=7d"]);
    let targets = [cluster.path().to_owned(), cluster.path().join("missing")];
    for (member, target) in cluster.members.iter_mut().zip(targets) {
        member.add_flag(format!("--backup-target={}", target.display()));
    }
    cluster.start_all();
    cluster.make_leader(0);
    Report::wait_for(&cluster.own_etcdctl(), &[], &["backup-missing m1", "!backup-missing m0"]);
}
