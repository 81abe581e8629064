//! Tests of the autopilot, with which a cluster manages its own membership, certificates and
//! backups. This file has the functions that the submodules share.

mod access;
mod access_model;
mod applications;
mod backups;
pub(crate) mod chains;
mod disasters;
mod files;
pub(crate) mod identities;
mod leaks;
mod ledger;
mod machines;
mod members;
mod released;
mod revocation;
mod rotation;
mod settings;
mod setup;
mod standby;
mod tokens;
mod writers;

use std::fs;
use std::path::Path;
use std::process::Command;

use integration::{Cluster, Etcdctl, Machine, Process, Server, WAIT_MAX, eventually};
use serde_json::Value;

/// Test-only keys for the `age` encryption format. The first identity (private key) matches the
/// recipient (public key).
pub(crate) const RECIPIENT: &str = "age1zxrynnu90njf529hwl4n8gz5sukt00kkk3ytfjqap7904pv509asjydm5h";
const IDENTITIES: [&str; 2] = [
    "AGE-SECRET-KEY-1DUG5GKY3VZKS40SMN7LZAPA8RQVJ99WFN34V6LLSY2F6KZU0K0FSRS3W2N",
    "AGE-SECRET-KEY-1ME5FV7KH6C8RLU9EL25R26HHHL9WSQX89SMZVGN2XHX6LHUR0FGS2WL338",
];

/// Writes the matching and the non-matching identity to files with Windows line endings. Returns
/// their paths.
pub(crate) fn identity_files(dir: &Path) -> [String; 2] {
    [0, 1].map(|at| {
        let path = dir.join(format!("identity-{at}"));
        fs::write(&path, format!("# a key\r\n{}\r\n", IDENTITIES[at])).expect("it is writable");
        path.display().to_string()
    })
}

/// Prepares members with `--autopilot`. The first three are the bootstrap members.
fn prepare_with_autopilot(members: usize, flags: &[&str]) -> Cluster {
    let mut cluster = Cluster::prepare(Server::under_test(), members, flags);
    let urls = Vec::from_iter(cluster.members.iter().map(|member| member.peer_url.clone()));
    for member in &mut cluster.members {
        member.remove_flags("--initial-cluster");
        member.add_flag("--autopilot".into());
        member.add_flag(format!("--autopilot-founders={}", urls[..3].join(",")));
    }
    cluster
}

/// Starts a cluster of the voters a, b and c, and waits until each has the CA keys. Returns the
/// machines and the first join token, which is used up.
pub(crate) fn three_machines(flags: &[&str]) -> ([Machine; 3], String) {
    let mut machines = ["a", "b", "c"].map(Machine::new);
    let token = machines[0].init(flags);
    for machine in &mut machines[1..] {
        machine.spawn(&["join", &token]);
    }
    wait_for_roles(&machines[0].etcdctl(), "a b c", "");
    harness::until("the keys", || machines.iter().all(|it| it.file("peer-ca.key").exists()));
    (machines, token)
}

/// Creates a join token.
fn new_token(etcdctl: &Etcdctl) -> String {
    etcdctl.run(&["token", "create"]).trim().to_owned()
}

/// Runs these steps of a CA rotation in which nothing has leaked, each with `flags`.
#[track_caller]
fn rotate(etcdctl: &Etcdctl, steps: &[&str], flags: &[&str]) {
    for step in steps {
        let leaks: &[&str] = if *step == "start" { &["--nothing-leaked"] } else { &[] };
        etcdctl.run(&[&["ca", step], leaks, flags].concat());
    }
}

/// Runs a command line, split at spaces, and checks that it fails with this text.
#[track_caller]
fn check_fails(etcdctl: &Etcdctl, line: &str, text: &str) {
    let error = etcdctl.try_run(&Vec::from_iter(line.split(' '))).expect_err(line);
    assert!(error.contains(text), "{line}: {error}");
}

/// Runs a command line, split at spaces, and checks that it succeeds. Returns its standard error.
#[track_caller]
fn run_for_stderr(etcdctl: &Etcdctl, line: &str) -> String {
    let output = etcdctl.output(&Vec::from_iter(line.split(' ')), "");
    let stderr = String::from_utf8_lossy(&output.stderr).into_owned();
    assert!(output.status.success(), "{line}: {stderr}");
    stderr
}

/// Spawns a command in a pseudo-terminal. The returned process reads and writes that terminal.
fn spawn_in_terminal(command: &Command) -> Process {
    let words = [command.get_program()].into_iter().chain(command.get_args());
    let line = String::from_iter(words.map(|word| format!(" '{}'", word.display())));
    Process::spawn(Command::new("script").args(["-qec", &format!("exec{line}"), "/dev/null"]), None)
}

/// Runs `etcdctl` in a pseudo-terminal, and types these replies. Returns whether it succeeded, and
/// the terminal output.
fn run_interactive(etcdctl: &Etcdctl, line: &str, replies: &[&str]) -> (bool, String) {
    let mut command = Command::new(&etcdctl.path);
    command.args(&etcdctl.flags).args(["--endpoints", &etcdctl.endpoints[0]]).args(line.split(' '));
    let mut terminal = spawn_in_terminal(&command);
    replies.iter().for_each(|reply| terminal.write_line(reply));
    (terminal.wait(WAIT_MAX).expect("it exits").success(), terminal.lines().join("\n"))
}

/// Adds a line to a machine's `etcdd.conf`.
fn append_setting(machine: &Machine, line: &str) {
    let text = fs::read_to_string(machine.file("etcdd.conf")).expect("it is set up");
    fs::write(machine.file("etcdd.conf"), format!("{text}{line}\n")).expect("it is writable");
}

/// Waits until exactly these members are healthy voters and replicas, and the autopilot is idle.
/// The names are separated by spaces.
#[track_caller]
pub(crate) fn wait_for_roles(etcdctl: &Etcdctl, voters: &str, replicas: &str) {
    eventually(WAIT_MAX, &format!("voters {voters} and replicas {replicas}"), || {
        let text = etcdctl.try_run(&["autopilot", "status", "-w=json"])?;
        let status: Value = serde_json::from_str(&text).expect("it is JSON");
        let names = |roles: &[&str]| {
            let members = status["members"].as_array().expect("a list").iter();
            let members = members
                .filter(|it| it["state"] == "ok" && roles.iter().any(|role| it["role"] == *role));
            Vec::from_iter(members.filter_map(|member| member["name"].as_str())).join(" ")
        };
        let roles_match = names(&["leader", "voter"]) == voters && names(&["replica"]) == replicas;
        if roles_match && status["next"] == "nothing" { Ok(()) } else { Err(text) }
    });
}

/// Waits until the output of a command has a line with all these texts.
#[track_caller]
pub(crate) fn wait_for_line(etcdctl: &Etcdctl, arguments: &[&str], texts: &[&str]) {
    eventually(WAIT_MAX, &format!("{texts:?}"), || {
        let output = etcdctl.try_run(arguments)?;
        let has_all = |line: &str| texts.iter().all(|text| line.contains(text));
        if output.lines().any(has_all) { Ok(()) } else { Err(output) }
    });
}

/// Writes a key, and waits until the cluster has saved it in a backup. Returns its revision.
#[track_caller]
fn put_and_wait_for_backup(etcdctl: &Etcdctl, key: &str, target: &str) -> i64 {
    eventually(WAIT_MAX, "a put", || etcdctl.try_run(&["put", key, "precious"]));
    let revision = etcdctl.json(&["get", key])["header"]["revision"].as_i64().expect("a number");
    wait_for_line(etcdctl, &["backup", "list", target], &[&format!(" to {revision},")]);
    revision
}

/// Whether a file below this path contains the text.
fn contains_on_disk(path: &Path, text: &str) -> bool {
    match fs::read_dir(path) {
        Ok(entries) => entries.flatten().any(|entry| contains_on_disk(&entry.path(), text)),
        Err(_) if path.ends_with("reserve") => false,
        Err(_) => fs::read(path).is_ok_and(|bytes| String::from_utf8_lossy(&bytes).contains(text)),
    }
}
