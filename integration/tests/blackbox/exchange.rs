//! Moves data from each etcd release to etcdd and back, both as a snapshot file and as a data
//! directory. The data comes from random write histories, and `ETCDD_HISTORIES` sets how many are
//! tried.

mod file_systems;
mod files;
mod history;
mod host;
mod in_place;
mod older_peers;
mod operator;
mod refusals;
mod released;

use std::collections::BTreeMap;
use std::fs;
use std::hash::{DefaultHasher, Hasher};
use std::path::{Path, PathBuf};
use std::process::Command;

use fastrand::Rng;
use integration::{Cluster, Etcdctl, Member, Server, Tools, succeed};
use serde_json::{Value, json};

pub(crate) use self::history::AS_ROOT;
use self::history::Session;
pub(crate) use self::released::unpack_cluster;

/// With a low snapshot count, etcd writes `.snap` files while a history is written.
const FLAGS: [&str; 3] =
    ["--bcrypt-cost=4", "--snapshot-count=50", "--strict-reconfig-check=false"];

macro_rules! releases {
    ($($module:ident $release:literal;)*) => {$(
        mod $module {
            #[test]
            fn snapshots_in_both_directions() {
                super::seeds().for_each(|seed| super::snapshot_round_trip($release, seed));
            }

            #[test]
            fn data_directories_in_both_directions() {
                super::seeds().for_each(|seed| super::data_directory_round_trip($release, seed));
            }
        }
    )*};
}

releases! {
    etcd_3_4 "3.4.23";
    etcd_3_5 "3.5.1";
    etcd_3_6 "3.6";
    etcd_3_7 "3.7";
}

fn seeds() -> impl Iterator<Item = u64> {
    0..std::env::var("ETCDD_HISTORIES").map_or(1, |count| count.parse().expect("it is a number"))
}

/// The binaries of etcdd, or of one etcd release.
struct Binaries {
    server: Server,
    etcdctl: PathBuf,
    etcdutl: PathBuf,
}

impl Binaries {
    fn ours() -> Self {
        let server = Server::under_test().clone();
        Self { etcdctl: server.sibling("etcdctl"), etcdutl: server.sibling("etcdutl"), server }
    }

    fn of(release: &str) -> Self {
        let tools = Tools::installed();
        let server = tools.etcd(release);
        let etcdctl = tools.etcdctl(release);
        // In etcd 3.4, the commands that work on files are in `etcdctl`.
        let name = if release == "3.4.23" { "etcdctl" } else { "etcdutl" };
        Self { server: Server::at(server), etcdutl: etcdctl.with_file_name(name), etcdctl }
    }

    /// Starts a cluster with authentication enabled.
    fn start(&self, members: usize) -> Cluster {
        let cluster = Cluster::start_server(&self.server, members, &FLAGS);
        Session::new(&cluster.members[0]).enable_auth();
        cluster
    }

    fn save(&self, cluster: &Cluster) -> String {
        let file = cluster.path().join("snapshot").display().to_string();
        let path = self.etcdctl.clone();
        let endpoints = cluster.endpoints()[..1].to_vec();
        Etcdctl { path, endpoints, flags: vec![AS_ROOT.to_owned()] }
            .run(&["snapshot", "save", &file]);
        file
    }

    /// Restores a snapshot file into a new cluster, without starting it.
    fn restore(&self, file: &str, members: usize, flags: &[&str]) -> Cluster {
        let cluster = Cluster::prepare(&self.server, members, &FLAGS);
        for member in &cluster.members {
            succeed(
                member
                    .restore_command(&self.etcdutl, file.as_ref(), &cluster.initial_cluster())
                    .args(flags),
            );
        }
        cluster
    }

    /// Runs `etcdutl`. Returns its output, or its exit code and error message.
    fn attempt(&self, arguments: &[&str]) -> Result<String, (Option<i32>, String)> {
        let output = Command::new(&self.etcdutl).args(arguments).output().expect("it starts");
        let text = |bytes| String::from_utf8_lossy(bytes).into_owned();
        if output.status.success() {
            return Ok(text(&output.stdout));
        }
        let stderr = text(&output.stderr);
        let error = stderr.lines().find(|line| line.starts_with("Error: ")).unwrap_or(&stderr);
        Err((output.status.code(), error.to_owned()))
    }

    #[track_caller]
    fn run(&self, arguments: &[&str]) -> String {
        self.attempt(arguments).unwrap_or_else(|error| panic!("etcdutl {arguments:?}: {error:?}"))
    }
}

fn flag(name: &str, path: &Path) -> String {
    format!("--{name}={}", path.display())
}

fn seeded_rng(binaries: &Binaries, seed: u64) -> Rng {
    println!("history {seed}");
    Rng::with_seed(seed * 10 + u64::from(binaries.server.version.1))
}

/// Writes a random history, and returns the cluster's content.
fn write_history(cluster: &Cluster, random: &mut Rng) -> Value {
    let session = Session::as_root(&cluster.members[0]);
    session.write(random);
    session.content()
}

/// Starts the cluster, and checks the content of each member.
#[track_caller]
fn start_and_check(cluster: &mut Cluster, expected: &Value) {
    cluster.start_all();
    for member in &cluster.members {
        let found = Session::as_root(member).content();
        for (name, expected) in expected.as_object().expect("a content has fields") {
            assert!(
                found[name] == *expected,
                "{}: {name}: {:.300}",
                member.name,
                found[name].to_string()
            );
        }
    }
}

fn check_with_bbolt(file: &Path) {
    let bbolt = Tools::installed().etcdctl("3.7").with_file_name("bbolt");
    let checked = Command::new(bbolt).arg("check").arg(file).output().expect("it starts");
    assert_eq!(checked.stdout, b"OK\n", "{checked:?}");
}

fn snapshot_round_trip(release: &str, seed: u64) {
    let ours = Binaries::ours();
    let theirs = Binaries::of(release);
    let mut random = seeded_rng(&theirs, seed);
    let first = theirs.start(1);
    let content = write_history(&first, &mut random);
    let mut second = ours.restore(&ours.save(&first), 3, &[]);
    start_and_check(&mut second, &content);

    let content = write_history(&second, &mut random);
    let file = theirs.save(&second);
    check_with_bbolt(file.as_ref());
    theirs.run(&["snapshot", "status", &file]);
    let mut third = theirs.restore(&file, 1, &[]);
    start_and_check(&mut third, &content);
    write_history(&third, &mut random);
}

fn data_directory_round_trip(release: &str, seed: u64) {
    let ours = Binaries::ours();
    let theirs = Binaries::of(release);
    let mut random = seeded_rng(&theirs, seed);
    let mut cluster = theirs.start(3);
    let membership = |cluster: &Cluster| Session::as_root(&cluster.members[0]).membership();
    let add_learner = |cluster: &Cluster| {
        let url = format!("http://{}", integration::free_address());
        let request = json!({"peerURLs": [url], "isLearner": true});
        Session::as_root(&cluster.members[0]).call("cluster/member/add", &request)
    };
    let removed = json!({"ID": add_learner(&cluster)["member"]["ID"]});
    let content = write_history(&cluster, &mut random);
    start_and_check(&mut cluster, &content);
    Session::as_root(&cluster.members[0]).call("cluster/member/remove", &removed);
    add_learner(&cluster);
    let members = membership(&cluster);
    let content = write_and_crash(&mut cluster, &mut random);
    let old = cluster.members[0].data_dir.join("member");
    let before = digests(&old);
    cluster.members.iter_mut().for_each(|member| member.replace_binary(&ours.server));
    start_and_check(&mut cluster, &content);
    assert_eq!(membership(&cluster), members);

    let content = write_and_crash(&mut cluster, &mut random);
    assert_eq!(digests(&old.join("etcd-former")), before, "etcd's files have changed");
    for member in &mut cluster.members {
        let back = member.data_dir.with_extension("back");
        let from = flag("data-dir", &member.data_dir);
        let to = flag("output-dir", &back);
        ours.run(&["convert", "--to", "etcd", &from, &to]);
        check_with_bbolt(&back.join("member/snap/db"));
        member.data_dir = back;
        member.replace_binary(&theirs.server);
    }
    start_and_check(&mut cluster, &content);
    assert_eq!(membership(&cluster), members);
    let content = write_history(&cluster, &mut random);
    start_and_check(&mut cluster, &content);
}

/// Stops one member, writes a history that it misses, and kills the others, whose databases then
/// lack the last entries of their logs. Returns the cluster's content.
fn write_and_crash(cluster: &mut Cluster, random: &mut Rng) -> Value {
    cluster.terminate(2);
    let content = write_history(cluster, random);
    cluster.members.iter_mut().for_each(Member::kill);
    content
}

/// Returns a digest of each file under `directory`, keyed by relative path.
fn digests(directory: &Path) -> BTreeMap<PathBuf, u64> {
    let mut all = BTreeMap::new();
    for entry in fs::read_dir(directory).expect("it can be read") {
        let name = PathBuf::from(entry.expect("it can be read").file_name());
        let path = directory.join(&name);
        if path.is_dir() {
            all.extend(digests(&path).into_iter().map(|(below, sum)| (name.join(below), sum)));
        } else {
            // Skip zero pages: a WAL segment is mostly zeros, and hashing is slow in test builds.
            let content = fs::read(&path).expect("it opens");
            let mut hasher = DefaultHasher::new();
            content
                .chunks(4096)
                .filter(|page| *page != [0; 4096])
                .for_each(|page| hasher.write(page));
            hasher.write_usize(content.len());
            all.insert(name, hasher.finish());
        }
    }
    all
}
