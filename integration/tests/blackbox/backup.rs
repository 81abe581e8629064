//! Tests `etcdctl backup`: saves full and incremental backups, and starts members from them. A
//! *chain* is a full backup and the incremental backups after it.

mod files;
mod history;
mod s3;
mod sources;
mod tree;

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use integration::{
    Client, Cluster, Etcdctl, Load, Process, Relay, Server, Tools, WAIT_MAX, succeed,
};
use serde_json::Value;

/// A cluster, etcdd's `etcdctl`, and a backup target.
struct BackupFixture {
    cluster: Cluster,
    ctl: Etcdctl,
    etcdutl: PathBuf,
    target: String,
    env: Vec<(&'static str, String)>,
}

impl BackupFixture {
    fn start() -> Self {
        Self::with_server(Server::under_test(), 1)
    }

    fn with_etcd(binary: PathBuf) -> Self {
        let etcdutl = Tools::installed().etcdctl("3.7").with_file_name("etcdutl");
        Self { etcdutl, ..Self::with_server(&Server::at(binary), 1) }
    }

    fn with_server(server: &Server, members: usize) -> Self {
        Self::with_cluster(Cluster::start_server(server, members, &[]))
    }

    fn with_cluster(cluster: Cluster) -> Self {
        fs::create_dir(cluster.path().join("tmp")).expect("created");
        let ctl = cluster.own_etcdctl();
        // A new cluster enables incremental backups a moment after it starts to serve.
        if cluster.members[0].server().path == Server::under_test().path {
            crate::autopilot::wait_for_line(&ctl, &["upgrade", "status"], &["next: nothing"]);
        }
        let etcdutl = Server::under_test().sibling("etcdutl");
        Self { cluster, ctl, etcdutl, target: "backups".into(), env: Vec::new() }
    }

    fn path(&self, name: &str) -> String {
        self.cluster.path().join(name).display().to_string()
    }

    /// Returns the sorted paths of the files below `dir`, relative to it.
    fn file_names(&self, dir: &str) -> Vec<String> {
        let dir = self.path(dir);
        let relative = |it: &PathBuf| it.strip_prefix(&dir).expect("inside").display().to_string();
        files_below(dir.as_ref()).iter().map(relative).collect()
    }

    /// Runs `etcdctl` commands that are separated by semicolons, and returns their output.
    fn run(&self, commands: &str) -> String {
        let run = |command: &str| self.ctl.run(&Vec::from_iter(command.split_whitespace()));
        commands.split(';').map(run).collect()
    }

    /// Builds a command that inherits no settings or credentials from the test's environment.
    fn isolated_command(&self, path: PathBuf) -> Command {
        let mut command = Command::new(path);
        command.env_clear().envs(self.env.clone()).env("TMPDIR", self.path("tmp"));
        command.env("ETCDCTL_ENDPOINTS", self.ctl.endpoints.join(","));
        command.env("ETCDCTL_COMMAND_TIMEOUT", "30s").env("ETCDCTL_DIAL_TIMEOUT", "30s");
        command.current_dir(self.cluster.path());
        command
    }

    /// Builds an `etcdctl backup` subcommand. The target is inserted after the first word of
    /// `line`.
    fn command(&self, line: &str) -> Command {
        let mut command = self.isolated_command(self.ctl.path.clone());
        let mut words = line.split_whitespace();
        command.arg("backup").args(words.next()).arg(&self.target).args(words).arg("-wjson");
        command.args(&self.ctl.flags);
        command
    }

    #[track_caller]
    fn try_backup(&self, line: &str) -> Result<Vec<Value>, String> {
        let output = self.command(line).output().expect("etcdctl runs");
        assert_eq!(self.file_names("tmp"), [""; 0], "{line} leaves temporary files");
        let results = output.status.success().then(|| parse_json_lines(&output.stdout));
        results.ok_or_else(|| String::from_utf8_lossy(&output.stderr).into_owned())
    }

    #[track_caller]
    fn backup(&self, line: &str) -> Vec<Value> {
        self.try_backup(line).expect(line)
    }

    #[track_caller]
    fn check_fails(&self, line: &str, expected: &str) {
        let error = self.try_backup(line).expect_err(line);
        assert!(error.contains(expected), "{line}: {error}");
    }

    #[track_caller]
    fn save(&self, kind: &str) -> Value {
        let saved = self.backup("save").remove(0);
        assert_eq!(saved["kind"], kind);
        saved
    }

    #[track_caller]
    fn verify(&self, flags: &str) {
        assert_eq!(self.backup(&format!("verify {flags}"))[0]["hash_compared"], true);
    }

    fn numbers(&self) -> Vec<Value> {
        self.backup("list").iter().map(|backup| backup["number"].clone()).collect()
    }

    /// Returns the revision, the compacted revision and the hash of the first member.
    fn state(&self) -> [Value; 3] {
        let response = &self.ctl.json(&["endpoint", "hashkv"])[0]["HashKV"];
        [&response["header"]["revision"], &response["compact_revision"], &response["hash"]]
            .map(Value::clone)
    }

    fn compact(&self) {
        self.run(&format!("compaction --physical {}", self.state()[0]));
    }

    /// Replaces the data of the only member with a backup.
    fn roll_back(&mut self, flags: &str) -> Value {
        let restored = self.backup(&format!("restore restored {flags}")).remove(0);
        self.restart_from("restored");
        fs::remove_file(self.path("restored")).expect("removed");
        restored
    }

    /// Replaces the data of the only member with a snapshot. The cluster keeps its ID.
    fn restart_from(&mut self, file: &str) {
        self.restart_with_peer_url(file, &self.cluster.members[0].peer_url.clone());
    }

    /// Like [`Self::restart_from`], with this peer URL, which determines the cluster ID. The member
    /// keeps the file's revisions and history.
    fn restart_with_peer_url(&mut self, file: &str, peer_url: &str) {
        let mut restore = self.isolated_command(self.etcdutl.clone());
        let member = &mut self.cluster.members[0];
        member.kill();
        member.wipe();
        restore.args(["snapshot", "restore", file, "--initial-cluster-token=integration"]);
        restore.arg("--bump-revision=0");
        restore.args(["--name", &member.name, "--initial-advertise-peer-urls", peer_url]);
        restore.arg(format!("--initial-cluster={}={peer_url}", member.name));
        succeed(restore.arg("--data-dir").arg(&member.data_dir));
        member.start();
    }
}

/// Returns the sorted files below a directory, which a prune may be deleting.
pub(crate) fn files_below(directory: &Path) -> Vec<PathBuf> {
    let entries = fs::read_dir(directory).into_iter().flatten().flatten().map(|it| it.path());
    let files = entries.flat_map(|it| if it.is_dir() { files_below(&it) } else { vec![it] });
    let mut files = Vec::from_iter(files);
    files.sort();
    files
}

/// Returns the manifest of a backup with this number, if the target has one.
pub(crate) fn manifest_path(target: impl AsRef<Path>, number: u64) -> Option<PathBuf> {
    files_below(target.as_ref()).into_iter().find(|path| {
        let name = path.file_name().expect("it is a file").to_string_lossy();
        name.starts_with(&format!("backup-{number:010}")) && name.ends_with(".json")
    })
}

fn parse_json_lines(lines: &[u8]) -> Vec<Value> {
    let objects = serde_json::Deserializer::from_slice(lines).into_iter();
    objects.collect::<Result<_, _>>().expect("the output is JSON")
}

fn check_point_in_time_restores(mut fixture: BackupFixture, after_compaction: &str) {
    fixture.run("put a 1; put b 1");
    let before_snapshot = fixture.state();
    fixture.run("put a 2; put c 1");
    fixture.save("first");
    fixture.ctl.run_with_input(&["txn"], "\nput z 1\ndel a c\nput d \"\"\n\n\n");
    let between_backups = fixture.state();
    fixture.run("put a 3; del z");
    let second = fixture.save("changes");
    let at_second = fixture.state();
    fixture.compact();
    fixture.save("changes");
    fixture.verify("");
    fixture.run("put a 4; put e 1");
    fixture.save(after_compaction);
    fixture.verify("");

    for (flags, expected) in [
        (String::new(), fixture.state()),
        (format!("--time={}", second["time"].as_str().expect("a time")), at_second),
        (format!("--rev={}", between_backups[0]), between_backups),
        (format!("--rev={}", before_snapshot[0]), before_snapshot),
    ] {
        fixture.roll_back(&flags);
        assert_eq!(fixture.state(), expected, "{flags}");
    }
    fixture.check_fails("restore tmp/out --rev=99", "has no backup with revision 99");
    fixture.check_fails("restore tmp/out --time=2001-01-01T00:00:00Z", "has no backup from 2001");
    fixture.check_fails("restore tmp/out --time=noon", "is not a time");
    fixture.check_fails("restore tmp/out --rev=2 --time=noon", "does not go with");
}

#[test]
fn a_restored_member_has_the_hash_of_the_restore_point() {
    let fixture = BackupFixture::start();
    check_point_in_time_restores(fixture, "changes");
}

#[test]
fn upstream_etcd_is_backed_up_and_restored() {
    let fixture = BackupFixture::with_etcd(Tools::installed().etcd_3_7());
    // etcd cannot compute the hash at its compacted revision, so the chain cannot be verified, and
    // a full backup follows.
    check_point_in_time_restores(fixture, "compacted");
}

#[test]
fn large_changes_are_received_in_fragments() {
    for mut fixture in
        [BackupFixture::start(), BackupFixture::with_etcd(Tools::installed().etcd_3_7())]
    {
        fixture.run("put a 1");
        fixture.save("first");
        let mut client = Client::with_timeout(fixture.cluster.endpoints(), WAIT_MAX);
        for key in 0..90 {
            client.put(&format!("long/{key:030000}"), "").expect("the key is written");
        }
        // The events of the last revision alone exceed the message size limit.
        fixture.run("del --prefix long/");
        fixture.ctl.flags.push("--max-recv-bytes=2200000".to_owned());
        fixture.save("changes");
        fixture.verify("");
    }
}

#[test]
fn backups_and_single_keep_alives_pass_through_etcds_proxy() {
    let mut fixture = BackupFixture::start();
    let etcd = Server::at(Tools::installed().etcd_3_7());
    let proxy = Relay::proxy(&etcd, &fixture.cluster.endpoints(), &[]);
    fixture.ctl.endpoints = vec![proxy.url.clone()];
    let granted = fixture.run("lease grant 600; put a 1");
    let lease = granted.split(' ').nth(1).expect("the output names the lease");
    fixture.save("first");
    fixture.run(&format!("lease keep-alive --once {lease}; put b 1; del a"));
    fixture.save("changes");
    fixture.verify("");
}

#[test]
fn a_proxy_with_a_namespace_allows_only_full_backups() {
    for server in [Server::under_test(), &Server::at(Tools::installed().etcd_3_7())] {
        let mut fixture = BackupFixture::start();
        let proxy = Relay::proxy(server, &fixture.cluster.endpoints(), &["--namespace=/team/"]);
        fixture.run("put outside 1");
        fixture.ctl.endpoints = vec![proxy.url.clone()];
        fixture.save("first");
        fixture.run("put a 1");
        fixture.check_fails("save", "a proxy with --namespace");
        fixture.backup("save --full");
        fixture.ctl.endpoints = fixture.cluster.endpoints();
        fixture.run("put outside 2; compaction --physical 2");
        fixture.backup("save");
        fixture.verify("");
    }
}

#[test]
fn a_backup_waits_when_its_user_is_rate_limited() {
    let mut fixture = BackupFixture::start();
    fixture.run("user add root:p; user grant-role root root; user add b:p; user grant-role b root");
    fixture.run("lease grant 600; limit set b --requests-per-second=5; auth enable");
    for kind in ["first", "changes"] {
        fixture.ctl.flags = vec!["--user=root:p".to_owned()];
        fixture.run("put a 1");
        fixture.ctl.flags = vec!["--user=b:p".to_owned()];
        fixture.save(kind);
    }
}

#[test]
fn older_etcd_releases_are_backed_up() {
    for (release, kind) in [("3.4.23", "auth_unknown"), ("3.5.1", "changes")] {
        let fixture = BackupFixture::with_etcd(Tools::installed().etcd(release));
        fixture.save("first");
        fixture.run("put a 1; put b 1; del a");
        fixture.save(kind);
        fixture.verify("");
    }
}

#[test]
fn a_chain_continues_under_load_and_from_another_member() {
    let mut fixture = BackupFixture::with_server(Server::under_test(), 3);
    let load = Load::start("load", fixture.cluster.endpoints(), 2);
    for kind in ["first", "changes", "changes"] {
        load.wait_for_more(100);
        fixture.save(kind);
        fixture.ctl.endpoints.rotate_left(1);
    }
    load.finish();
    fixture.verify("");
}

#[test]
fn every_restored_key_has_its_lease() {
    let mut fixture = BackupFixture::start();
    let lease = |ttl: &str| {
        let id = fixture.ctl.json(&["lease", "grant", ttl])["ID"].as_i64().expect("an ID");
        fixture.run(&format!("put {ttl} v --lease={id:x}"));
        format!("{id:x}")
    };
    let old = lease("1000");
    fixture.save("first");
    let new = lease("2000");
    let brief = lease("3000");
    fixture.run(&format!("lease revoke {old}; lease revoke {brief}"));
    fixture.save("changes");

    assert_eq!(fixture.roll_back("")["unknown_leases"], 0);
    assert_eq!(fixture.run("lease list"), format!("found 1 leases\n{new:0>16}\n"));
    assert_eq!(fixture.roll_back("--rev=4 --lease-ttl=500")["unknown_leases"], 1);
    for (id, ttl, key) in [(old, 1000, "[1000]"), (new, 2000, "[2000]"), (brief, 500, "[3000]")] {
        let output = fixture.run(&format!("lease timetolive --keys {id}"));
        assert!(output.contains(&format!("TTL({ttl}s)")) && output.contains(key), "{output}");
    }
}

#[test]
fn an_incremental_backup_has_the_changed_users() {
    let mut fixture = BackupFixture::start();
    fixture.run("user add deleted:word");
    fixture.save("first");
    fixture.run("user add root:secret; role add root; user grant-role root root");
    fixture.save("changes");
    fixture.run("user delete deleted; auth enable");
    fixture.check_fails("save", "user name is empty");
    fixture.ctl.flags = vec!["--user=root:secret".into()];
    fixture.save("changes");
    fixture.run("put k v --dial-timeout=30s");
    fixture.save("changes");
    fixture.ctl.flags.clear();
    fixture.verify("");
    fixture.roll_back("");
    assert!(fixture.ctl.try_run(&["get", "k"]).is_err());
    assert_eq!(fixture.run("get k --user=root:secret"), "k\nv\n");
    assert_eq!(fixture.run("user list --user=root:secret"), "root\n");
    fixture.roll_back("--number=2");
    assert_eq!(fixture.run("user list"), "deleted\nroot\n");
}

#[test]
fn user_changes_on_etcd_start_a_new_chain() {
    let fixture = BackupFixture::with_etcd(Tools::installed().etcd_3_7());
    fixture.save("first");
    fixture.run("user add app:word");
    fixture.save("auth_changed");
}

#[test]
fn backups_of_divergent_histories_are_not_mixed() {
    let mut fixture = BackupFixture::start();
    fixture.run("put a 1; put b 1; put c 1");
    fixture.save("first");
    // The extra deletes advance the Raft index, so that only the data reveals the restore.
    let rewrite = |fixture: &mut BackupFixture, commands: &str, requests: usize| {
        fixture.roll_back("--rev=2 --number=1");
        fixture.run(&format!("{commands}{}", "; del absent".repeat(requests)));
    };
    let save_new = |fixture: &BackupFixture| {
        let saved = fixture.backup("save --keep=1");
        assert_eq!((&saved[0]["kind"], &saved[1]["deleted"]), (&"new_history".into(), &0.into()));
    };
    rewrite(&mut fixture, "put b 2; put c 1", 10);
    save_new(&fixture);
    rewrite(&mut fixture, "put b 2; put c 2; compaction 2", 20);
    save_new(&fixture);
    fixture.check_fails("restore out --rev=4", "has several tips");
    assert_eq!(fixture.backup("restore out --rev=4 --number=3")[0]["number"], 3);
    // The data does not reveal this restore: the last key is equal, and the hashes are not
    // comparable.
    rewrite(&mut fixture, "put b 3; put c 2; compaction 3", 30);
    save_new(&fixture);

    let mut other = BackupFixture::start();
    other.target = fixture.path("backups");
    assert_eq!(other.backup("save --new-cluster")[0]["kind"], "new_history");
    other.check_fails("restore out --rev=3", "has no backup with revision 3");
    assert_eq!(other.backup("restore out --rev=3 --number=2")[0]["number"], 2);

    let id = other.cluster.member_id(0).to_string();
    let alarm = serde_json::json!({"action": "ACTIVATE", "alarm": "CORRUPT", "memberID": id});
    let agent = ureq::Agent::config_builder().proxy(None).build().new_agent();
    agent
        .post(format!("{}/v3/maintenance/alarm", other.ctl.endpoints[0]))
        .send_json(alarm)
        .expect("it is raised");
    other.check_fails("save", "the alarm CORRUPT is active");
}

#[test]
fn retention_deletes_whole_chains() {
    let fixture = BackupFixture::start();
    fixture.save("first");
    fixture.save("changes");
    fixture.run("put a 1; put b 1; del a");
    fixture.compact();
    fixture.save("compacted");
    fixture.check_fails("restore out --rev=3", "has no backup with revision 3");
    fixture.save("changes");
    assert_eq!(fixture.backup("save --full-every=1ns")[0]["kind"], "due");
    fixture.save("changes");
    fs::write(fixture.path("backups/backup-0000000001.notes"), "foreign").expect("written");

    fixture.check_fails("prune", "needs --keep or --keep-for");
    fixture.check_fails("prune --keep=0", "must be positive");
    assert_eq!(fixture.backup("prune --keep=1 --keep-for=1h")[0]["deleted"], 0);
    let newest = fixture.backup("list")[4]["file"].as_str().map(|name| format!("backups/{name}"));
    let newest = fixture.path(&newest.expect("a backup has a file"));
    let intact = fs::read(&newest).expect("read");
    fs::write(&newest, [&[!intact[0]], &intact[1..]].concat()).expect("written");
    fixture.check_fails("prune --keep=1", "nothing is deleted");
    fs::write(&newest, intact).expect("written");
    fixture.backup("prune --keep=2");
    assert_eq!(fixture.numbers(), [3, 4, 5, 6]);
    fixture.verify("--number=3");
    fixture.backup("prune --keep-for=1ns");
    assert_eq!(fixture.numbers(), [5, 6]);
    // Besides two backups, there are the foreign file and the markers of the chain and the format.
    assert_eq!(fixture.file_names("backups").len(), 7);
    assert_eq!(fs::read_dir(fixture.path("backups")).expect("listed").count(), 3);
}
