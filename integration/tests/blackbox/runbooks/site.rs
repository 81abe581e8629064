//! A cluster of three members named a, b and c, on which the disaster recovery runbooks run.
//!
//! A runbook step is a verb followed by member names, such as `stop bc` or `restore abc`. The same
//! steps work on etcd and on etcdd, so that the results can be compared.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::thread;

use integration::{Cluster, Etcdctl, Member, Server, Tools, WAIT_MAX, eventually, succeed};

use crate::timelines::{FORCE, RESTORED_ALONE, wait_for_timeline};

/// Without this flag, each membership change would wait five seconds for a healthy cluster.
const FLAGS: &[&str] = &["--strict-reconfig-check=false"];

/// A running member counts as not serving if a read fails for this long, which exceeds an election.
const READ_TIMEOUT: &str = "--command-timeout=3s";

/// The step after which the check ran, and the name and keys of each serving member.
pub(super) type CheckResult = (String, Vec<(char, String)>);

/// A cluster of etcd or of etcdd.
pub(super) struct RunbookCluster {
    cluster: Cluster,
    etcdutl: PathBuf,
    /// The members that were declared dead, and still have their old data.
    dead: BTreeSet<usize>,
    checks: usize,
    snapshots: usize,
}

impl RunbookCluster {
    pub(super) fn start_etcd() -> Self {
        let etcdutl = Tools::installed().etcdctl("3.7").with_file_name("etcdutl");
        Self::new(Cluster::start_genuine("3.7", 3, FLAGS), etcdutl)
    }

    pub(super) fn start_etcdd() -> Self {
        let mut cluster = Cluster::start_with(3, FLAGS);
        wait_for_timeline(&mut cluster);
        Self::new(cluster, Server::under_test().sibling("etcdutl"))
    }

    fn new(cluster: Cluster, etcdutl: PathBuf) -> Self {
        Self { cluster, etcdutl, dead: BTreeSet::new(), checks: 0, snapshots: 0 }
    }

    /// Runs a step such as `stop bc`: applies the verb to each named member.
    pub(super) fn run(&mut self, command: &str) {
        let (verb, names) = command.split_once(' ').expect("a command names members");
        for at in names.bytes().map(|name| usize::from(name - b'a')) {
            match verb {
                "lose" => {
                    self.member(at).kill();
                    self.dead.insert(at);
                }
                "stop" => self.stop(at),
                "start" => self.start(at, &[]),
                "force" => self.start(at, &[FORCE]),
                "force-stale" => self.force_stale(at),
                "remove" => self.remove(at),
                "add" => self.add(at),
                "reinstall" => self.reinstall(at),
                "fill" => self.fill(at),
                "snapshot" => self.snapshot(at),
                "restore" => self.restore(at, &self.cluster.initial_cluster()),
                "restore-alone" => self.restore_alone(at),
                _ => self.copy(at, verb),
            }
        }
    }

    pub(super) fn start_dead(&mut self) {
        self.dead.clone().into_iter().for_each(|at| self.start(at, &[]));
    }

    pub(super) fn kill_dead(&mut self) {
        self.dead.clone().into_iter().for_each(|at| self.member(at).kill());
    }

    /// Waits until exactly the members named in `serving` serve reads. Then writes a key through
    /// each of them, and returns the keys that each one has. `after` labels the result.
    pub(super) fn check(&mut self, after: &str, serving: &str) -> CheckResult {
        let server = self.member(0).server().path.display().to_string();
        let positions = Vec::from_iter(serving.bytes().map(|name| usize::from(name - b'a')));
        let what = format!("{server}: {serving:?} serving after {after}");
        for &at in &positions {
            eventually(WAIT_MAX, &what, || self.keys(at));
        }
        eventually(WAIT_MAX, &what, || {
            let mut others = self.cluster.running();
            others.retain(|at| !positions.contains(at));
            let site = &*self;
            thread::scope(|scope| {
                let reads = Vec::from_iter(others.iter().map(|at| scope.spawn(|| site.keys(*at))));
                let serves = reads.into_iter().any(|read| read.join().expect("it ends").is_ok());
                if serves { Err(format!("one of {others:?} serves")) } else { Ok(()) }
            })
        });
        self.checks += 1;
        for (&at, name) in positions.iter().zip(serving.chars()) {
            let key = format!("key/{:03}{name}", self.checks);
            eventually(WAIT_MAX, &what, || self.etcdctl(at).try_run(&["put", &key, ""]));
        }
        let keys = positions.iter().map(|at| eventually(WAIT_MAX, &what, || self.keys(*at)));
        (after.to_owned(), serving.chars().zip(keys).collect())
    }

    fn keys(&self, at: usize) -> Result<String, String> {
        let keys =
            self.etcdctl(at).try_run(&["get", "key/", "--prefix", "--keys-only", READ_TIMEOUT])?;
        Ok(keys.replace("key/", "").replace("\n\n", " "))
    }

    fn start(&mut self, at: usize, flags: &[&str]) {
        let member = self.member(at);
        member.remove_flags(FORCE);
        flags.iter().for_each(|flag| member.add_flag((*flag).to_owned()));
        member.spawn();
    }

    /// Starts a member with `--force-new-cluster` while its log is shorter than the running leader
    /// believes. etcd panics if a heartbeat arrives before it has removed that leader, so its peers
    /// are paused until it is ready.
    fn force_stale(&mut self, at: usize) {
        let is_etcd = self.member(at).server().path != Server::under_test().path;
        let paused = if is_etcd { self.cluster.running() } else { Vec::new() };
        paused.iter().for_each(|peer| self.member(*peer).pause());
        self.start(at, &[FORCE]);
        self.member(at).wait_until_ready();
        paused.iter().for_each(|peer| self.member(*peer).resume());
    }

    fn stop(&mut self, at: usize) {
        if self.member(at).is_running() {
            self.member(at).terminate();
        }
    }

    /// Looks up a member's ID through member a, which also receives all membership changes.
    fn id_of(&self, at: usize) -> Option<String> {
        let list =
            eventually(WAIT_MAX, "the members", || self.etcdctl(0).try_run(&["member", "list"]));
        let line = list.lines().find(|line| line.contains(&self.cluster.members[at].peer_url))?;
        line.split(',').next().map(String::from)
    }

    fn remove(&mut self, at: usize) {
        self.etcdctl(0).remove_member(&self.id_of(at).expect("it is a member"));
    }

    /// Adds the member with an empty directory as a learner, and promotes it.
    fn add(&mut self, at: usize) {
        self.discard_data(at);
        let member = &self.cluster.members[at];
        let name = member.name.clone();
        let url = format!("--peer-urls={}", member.peer_url);
        let add = || self.etcdctl(0).try_run(&["member", "add", &name, &url, "--learner"]);
        let output = eventually(WAIT_MAX, "member add", add);
        let listing = output.lines().find_map(|line| line.strip_prefix("ETCD_INITIAL_CLUSTER="));
        self.cluster.wait_until_listed(at);
        let member = self.member(at);
        member.remove_flags("--initial-cluster");
        member.add_flag(format!(
            "--initial-cluster={}",
            listing.expect("it is printed").trim_matches('"')
        ));
        member.add_flag("--initial-cluster-state=existing".into());
        member.start();
        self.cluster.promote_with(&self.etcdctl(0), at);
    }

    /// Starts the member with an empty directory, and with the flags that bootstrapped the cluster.
    fn reinstall(&mut self, at: usize) {
        self.discard_data(at);
        let listing = format!("--initial-cluster={}", self.cluster.initial_cluster());
        self.member(at).remove_flags("--initial-cluster");
        self.start(at, &[&listing, "--initial-cluster-token=integration"]);
    }

    /// Writes more data than fits into one of etcdd's WAL segments.
    fn fill(&mut self, at: usize) {
        let mut client = self.member(at).client();
        let value = "x".repeat(500_000);
        (0..24).for_each(|_| _ = eventually(WAIT_MAX, "a put", || client.put("filler", &value)));
    }

    fn snapshot(&mut self, at: usize) {
        self.snapshots += 1;
        self.etcdctl(at).run(&["snapshot", "save", &self.snapshot_file().to_string_lossy()]);
    }

    fn restore(&mut self, at: usize, listing: &str) {
        self.discard_data(at);
        let mut restore =
            self.cluster.members[at].restore_command(&self.etcdutl, &self.snapshot_file(), listing);
        succeed(restore.arg(format!("--initial-cluster-token=restore-{}", self.snapshots)));
        self.start(at, &[]);
    }

    fn restore_alone(&mut self, at: usize) {
        self.restore(at, &self.cluster.members[at].initial_cluster_entry());
        // Otherwise a member that is only slow to start would pass for one that waits.
        if self.member(at).server().is_etcdd() && self.cluster.running().len() > 1 {
            self.member(at).wait_for_log(&[RESTORED_ALONE]);
        }
    }

    /// Runs a verb that copies the member's data directory to or from its backup copy.
    fn copy(&mut self, at: usize, verb: &str) {
        let data = self.member(at).data_dir.clone();
        let second = data.with_extension("copy");
        let is_running = self.member(at).is_running();
        let copy = |tool: &str, from: &Path, to: &Path| {
            fs::create_dir_all(to).expect("the directory is created");
            let status = Command::new(tool).arg("-a").arg(from.join(".")).arg(to).status();
            // A running member may delete a file during the copy.
            assert!(status.expect("the program is installed").success() || is_running);
        };
        match verb {
            "cp" | "rsync" => copy(verb, &data, &second),
            "save" => {
                succeed(Command::new("rm").arg("-rf").arg(&second));
                copy("cp", &data, &second);
            }
            "copy-back" => {
                self.member(at).kill();
                self.dead.remove(&at);
                copy("cp", &second, &data);
            }
            "use-copy" => {
                self.member(at).wipe();
                fs::rename(second, data).expect("the directory is moved");
            }
            _ => panic!("{verb} is no verb"),
        }
    }

    fn discard_data(&mut self, at: usize) {
        self.dead.remove(&at);
        self.member(at).kill();
        // A member that has refused to bootstrap has no data directory.
        if self.member(at).data_dir.exists() {
            self.member(at).wipe();
        }
    }

    fn snapshot_file(&self) -> PathBuf {
        self.cluster.path().join("snapshot.db")
    }

    fn etcdctl(&self, at: usize) -> Etcdctl {
        self.cluster.etcdctl("3.7").to(&self.cluster.endpoints()[at..=at])
    }

    fn member(&mut self, at: usize) -> &mut Member {
        &mut self.cluster.members[at]
    }
}
