//! Saves backups with `etcdctl backup`, and starts members from them.

mod files;
mod history;
mod s3;

use std::fs;
use std::path::PathBuf;
use std::process::Command;

use integration::{
    Client, Cluster, Etcdctl, Load, PATIENCE, Process, Relay, Server, Tools, succeed,
};
use serde_json::Value;

/// A cluster, our `etcdctl`, and the target of its backups.
struct Site {
    cluster: Cluster,
    ctl: Etcdctl,
    etcdutl: PathBuf,
    target: String,
    variables: Vec<(&'static str, String)>,
}

impl Site {
    fn start() -> Self {
        Self::of(Server::under_test(), 1)
    }

    fn of_etcd(program: PathBuf) -> Self {
        let etcdutl = Tools::installed().etcdctl("3.7").with_file_name("etcdutl");
        Self { etcdutl, ..Self::of(&Server::at(program), 1) }
    }

    fn of(server: &Server, members: usize) -> Self {
        let cluster = Cluster::start_of(server, members, &[]);
        fs::create_dir(cluster.path().join("tmp")).expect("created");
        let (ctl, etcdutl) = (cluster.own_etcdctl(), Server::under_test().beside("etcdutl"));
        Self { cluster, ctl, etcdutl, target: "backups".into(), variables: Vec::new() }
    }

    fn path(&self, name: &str) -> String {
        self.cluster.path().join(name).display().to_string()
    }

    fn names(&self, folder: &str) -> Vec<String> {
        let entries = fs::read_dir(self.path(folder)).expect("the folder exists");
        let mut names: Vec<_> =
            entries.map(|entry| entry.expect("listed").file_name().display().to_string()).collect();
        names.sort();
        names
    }

    /// Runs commands that are separated by semicolons, and returns their output.
    fn run(&self, commands: &str) -> String {
        let run = |command: &str| self.ctl.run(&Vec::from_iter(command.split_whitespace()));
        commands.split(';').map(run).collect()
    }

    /// A program that gets no settings or credentials from the environment of the test.
    fn program(&self, path: PathBuf) -> Command {
        let mut command = Command::new(path);
        command.env_clear().envs(self.variables.clone()).env("TMPDIR", self.path("tmp"));
        command.env("ETCDCTL_ENDPOINTS", self.ctl.endpoints.join(","));
        command.env("ETCDCTL_COMMAND_TIMEOUT", "30s").env("ETCDCTL_DIAL_TIMEOUT", "30s");
        command.current_dir(self.cluster.path());
        command
    }

    /// A subcommand of `backup`. The target is inserted after its first word.
    fn command(&self, line: &str) -> Command {
        let (mut command, mut words) =
            (self.program(self.ctl.path.clone()), line.split_whitespace());
        command.arg("backup").args(words.next()).arg(&self.target).args(words).arg("-wjson");
        command.args(&self.ctl.flags);
        command
    }

    #[track_caller]
    fn attempt(&self, line: &str) -> Result<Vec<Value>, String> {
        let output = self.command(line).output().expect("etcdctl runs");
        assert_eq!(self.names("tmp"), [""; 0], "{line} leaves temporary files");
        let answer = output.status.success().then(|| objects(&output.stdout));
        answer.ok_or_else(|| String::from_utf8_lossy(&output.stderr).into_owned())
    }

    #[track_caller]
    fn backup(&self, line: &str) -> Vec<Value> {
        self.attempt(line).expect(line)
    }

    #[track_caller]
    fn refuses(&self, line: &str, expected: &str) {
        let error = self.attempt(line).expect_err(line);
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

    /// The revision, the compacted revision and the hash of the first member.
    fn state(&self) -> [Value; 3] {
        let answer = &self.ctl.json(&["endpoint", "hashkv"])[0]["HashKV"];
        [&answer["header"]["revision"], &answer["compact_revision"], &answer["hash"]]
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
        self.restart_as(file, &self.cluster.members[0].peer_url.clone());
    }

    /// As [`Self::restart_from`]. The peer URL determines the ID of the cluster.
    fn restart_as(&mut self, file: &str, peer_url: &str) {
        let mut restore = self.program(self.etcdutl.clone());
        let member = &mut self.cluster.members[0];
        member.kill();
        member.wipe();
        restore.args(["snapshot", "restore", file, "--initial-cluster-token=integration"]);
        restore.args(["--name", &member.name, "--initial-advertise-peer-urls", peer_url]);
        restore.arg(format!("--initial-cluster={}={peer_url}", member.name));
        succeed(restore.arg("--data-dir").arg(&member.data_dir));
        member.start();
    }
}

fn objects(lines: &[u8]) -> Vec<Value> {
    let objects = serde_json::Deserializer::from_slice(lines).into_iter();
    objects.collect::<Result<_, _>>().expect("the output is JSON")
}

fn restore_each_moment(mut site: Site, after_compaction: &str) {
    site.run("put a 1; put b 1");
    let before_snapshot = site.state();
    site.run("put a 2; put c 1");
    site.save("first");
    site.ctl.run_with_input(&["txn"], "\nput z 1\ndel a c\nput d \"\"\n\n\n");
    let between_backups = site.state();
    site.run("put a 3; del z");
    let (second, at_second) = (site.save("changes"), site.state());
    site.compact();
    site.save("changes");
    site.verify("");
    site.run("put a 4; put e 1");
    site.save(after_compaction);
    site.verify("");

    for (flags, expected) in [
        (String::new(), site.state()),
        (format!("--time={}", second["time"].as_str().expect("a time")), at_second),
        (format!("--rev={}", between_backups[0]), between_backups),
        (format!("--rev={}", before_snapshot[0]), before_snapshot),
    ] {
        site.roll_back(&flags);
        assert_eq!(site.state(), expected, "{flags}");
    }
    site.refuses("restore tmp/out --rev=99", "has no backup with revision 99");
    site.refuses("restore tmp/out --time=2001-01-01T00:00:00Z", "has no backup from 2001");
    site.refuses("restore tmp/out --time=noon", "is not a time");
    site.refuses("restore tmp/out --rev=2 --time=noon", "does not go with");
}

#[test]
fn a_restored_member_has_the_hash_of_that_moment() {
    let site = Site::start();
    restore_each_moment(site, "changes");
}

#[test]
fn etcd_itself_is_saved_and_restored() {
    let site = Site::of_etcd(Tools::installed().etcd_3_7());
    // etcd cannot repeat the hash of its compacted revision, so nothing proves its chain.
    restore_each_moment(site, "compacted");
}

#[test]
fn large_changes_are_received_in_fragments() {
    for mut site in [Site::start(), Site::of_etcd(Tools::installed().etcd_3_7())] {
        site.run("put a 1");
        site.save("first");
        let mut client = Client::with_timeout(site.cluster.endpoints(), PATIENCE);
        for key in 0..90 {
            client.put(&format!("long/{key:030000}"), "").expect("the key is written");
        }
        // The last revision alone is larger than a message may be.
        site.run("del --prefix long/");
        site.ctl.flags.push("--max-recv-bytes=2200000".to_owned());
        site.save("changes");
        site.verify("");
    }
}

#[test]
fn backups_and_single_keep_alives_pass_through_etcds_proxy() {
    let (mut site, etcd) = (Site::start(), Server::at(Tools::installed().etcd_3_7()));
    let proxy = Relay::proxy(&etcd, &site.cluster.endpoints(), &[]);
    site.ctl.endpoints = vec![proxy.url.clone()];
    let granted = site.run("lease grant 600; put a 1");
    let lease = granted.split(' ').nth(1).expect("the output names the lease");
    site.save("first");
    site.run(&format!("lease keep-alive --once {lease}; put b 1; del a"));
    site.save("changes");
    site.verify("");
}

#[test]
fn a_proxy_with_a_namespace_allows_only_full_backups() {
    for server in [Server::under_test(), &Server::at(Tools::installed().etcd_3_7())] {
        let mut site = Site::start();
        let proxy = Relay::proxy(server, &site.cluster.endpoints(), &["--namespace=/team/"]);
        site.run("put outside 1");
        site.ctl.endpoints = vec![proxy.url.clone()];
        site.save("first");
        site.run("put a 1");
        site.refuses("save", "a proxy with --namespace");
        site.backup("save --full");
        site.ctl.endpoints = site.cluster.endpoints();
        site.run("put outside 2; compaction --physical 2");
        site.backup("save");
        site.verify("");
    }
}

#[test]
fn a_backup_waits_at_its_users_rate_limit() {
    let mut site = Site::start();
    site.run("user add root:p; user grant-role root root; user add b:p; user grant-role b root");
    site.run("lease grant 600; limit set b --requests-per-second=5; auth enable");
    for kind in ["first", "changes"] {
        site.ctl.flags = vec!["--user=root:p".to_owned()];
        site.run("put a 1");
        site.ctl.flags = vec!["--user=b:p".to_owned()];
        site.save(kind);
    }
}

#[test]
fn older_releases_of_etcd_are_saved() {
    for (release, kind) in [("3.4.23", "auth_unknown"), ("3.5.1", "changes")] {
        let site = Site::of_etcd(Tools::installed().etcd(release));
        site.save("first");
        site.run("put a 1; put b 1; del a");
        site.save(kind);
        site.verify("");
    }
}

#[test]
fn a_chain_continues_under_load_and_from_another_member() {
    let mut site = Site::of(Server::under_test(), 3);
    let load = Load::start("load", site.cluster.endpoints(), 2);
    for kind in ["first", "changes", "changes"] {
        load.wait_for_more(100);
        site.save(kind);
        site.ctl.endpoints.rotate_left(1);
    }
    load.finish();
    site.verify("");
}

#[test]
fn every_restored_key_has_its_lease() {
    let mut site = Site::start();
    let lease = |ttl: &str| {
        let id = site.ctl.json(&["lease", "grant", ttl])["ID"].as_i64().expect("an ID");
        site.run(&format!("put {ttl} v --lease={id:x}"));
        format!("{id:x}")
    };
    let old = lease("1000");
    site.save("first");
    let (new, brief) = (lease("2000"), lease("3000"));
    site.run(&format!("lease revoke {old}; lease revoke {brief}"));
    site.save("changes");

    assert_eq!(site.roll_back("")["unknown_leases"], 0);
    assert_eq!(site.run("lease list"), format!("found 1 leases\n{new:0>16}\n"));
    assert_eq!(site.roll_back("--rev=4 --lease-ttl=500")["unknown_leases"], 1);
    for (id, ttl, key) in [(old, 1000, "[1000]"), (new, 2000, "[2000]"), (brief, 500, "[3000]")] {
        let shown = site.run(&format!("lease timetolive --keys {id}"));
        assert!(shown.contains(&format!("TTL({ttl}s)")) && shown.contains(key), "{shown}");
    }
}

#[test]
fn changes_of_users_begin_a_new_chain() {
    let mut site = Site::start();
    site.save("first");
    site.run("user add root:secret; role add root; user grant-role root root");
    site.save("auth_changed");
    site.run("auth enable");
    site.refuses("save", "user name is empty");
    site.ctl.flags = vec!["--user=root:secret".into()];
    site.save("auth_changed");
    site.run("put k v --dial-timeout=30s");
    site.save("changes");
    site.ctl.flags.clear();
    site.verify("");
    site.roll_back("");
    assert!(site.ctl.attempt(&["get", "k"]).is_err());
    assert_eq!(site.run("get k --user=root:secret"), "k\nv\n");
}

#[test]
fn histories_are_not_mixed() {
    let mut site = Site::start();
    site.run("put a 1; put b 1; put c 1");
    site.save("first");
    // These requests advance the raft index, so that only the data shows the restore.
    let rewrite = |site: &mut Site, commands: &str, requests: usize| {
        site.roll_back("--rev=2");
        site.run(&format!("{commands}{}", "; del absent".repeat(requests)));
    };
    let save_new = |site: &Site| {
        let saved = site.backup("save --keep=1");
        assert_eq!((&saved[0]["kind"], &saved[1]["deleted"]), (&"new_history".into(), &0.into()));
    };
    rewrite(&mut site, "put b 2; put c 1", 10);
    save_new(&site);
    rewrite(&mut site, "put b 2; put c 2; compaction 2", 20);
    save_new(&site);
    assert_eq!(site.backup("restore out --rev=4")[0]["number"], 3);
    // Only the timeline shows this restore: the last key is equal, and hashes are not comparable.
    rewrite(&mut site, "put b 3; put c 2; compaction 3", 30);
    save_new(&site);

    let mut other = Site::start();
    other.target = site.path("backups");
    other.refuses("save --keep=1", "pass --new-cluster");
    assert_eq!(other.backup("save --new-cluster")[0]["kind"], "new_history");
    other.refuses("restore out --rev=3", "has no backup with revision 3");
    assert_eq!(other.backup("restore out --rev=3 --number=2")[0]["number"], 2);

    let id = other.cluster.member_id(0).to_string();
    let alarm = serde_json::json!({"action": "ACTIVATE", "alarm": "CORRUPT", "memberID": id});
    let agent = ureq::Agent::config_builder().proxy(None).build().new_agent();
    agent
        .post(format!("{}/v3/maintenance/alarm", other.ctl.endpoints[0]))
        .send_json(alarm)
        .expect("it is raised");
    other.refuses("save", "the alarm CORRUPT is active");
}

#[test]
fn retention_deletes_whole_chains() {
    let site = Site::start();
    site.save("first");
    site.save("changes");
    site.run("put a 1; put b 1; del a");
    site.compact();
    site.save("compacted");
    site.refuses("restore out --rev=3", "has no backup with revision 3");
    site.save("changes");
    assert_eq!(site.backup("save --full-every=1ns")[0]["kind"], "due");
    site.save("changes");
    fs::write(site.path("backups/backup-0000000001.notes"), "foreign").expect("written");

    site.refuses("prune", "needs --keep or --keep-for");
    site.refuses("prune --keep=0", "must be positive");
    assert_eq!(site.backup("prune --keep=1 --keep-for=1h")[0]["deleted"], 0);
    let newest = site.backup("list")[4]["file"].as_str().map(|name| format!("backups/{name}"));
    let newest = site.path(&newest.expect("a backup has a file"));
    let sound = fs::read(&newest).expect("read");
    fs::write(&newest, [&[!sound[0]], &sound[1..]].concat()).expect("written");
    site.refuses("prune --keep=1", "nothing is deleted");
    fs::write(&newest, sound).expect("written");
    site.backup("prune --keep=2");
    assert_eq!(site.numbers(), [3, 4, 5, 6]);
    site.verify("--number=3");
    site.backup("prune --keep-for=1ns");
    assert_eq!(site.numbers(), [5, 6]);
    assert_eq!(site.names("backups").len(), 5);
}
