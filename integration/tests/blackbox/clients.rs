//! Runs the test applications for third-party client libraries (Python, Rust, Go and Node). Each
//! tests the features of its library before the leader is killed, while it is down, and after its
//! restart, and prints what it has covered.

use std::path::{Path, PathBuf};
use std::process::Command;

use harness::installed;
use integration::{Cluster, Tools, retry_if_flaky, run_script};

#[test]
fn python_with_one_member() {
    check_client("Python etcd3 0.12", || python("client.py"), 1);
}

#[test]
fn python_with_three_members() {
    check_client("Python etcd3 0.12", || python("client.py"), 3);
}

#[test]
fn rust_with_one_member() {
    check_client("Rust etcd-client 0.21", || compiled("client-rust"), 1);
}

#[test]
fn rust_with_three_members() {
    check_client("Rust etcd-client 0.21", || compiled("client-rust"), 3);
}

#[test]
fn go_with_one_member() {
    check_client("Go client/v3 3.7", || compiled("client-go"), 1);
}

#[test]
fn go_with_three_members() {
    check_client("Go client/v3 3.7", || compiled("client-go"), 3);
}

#[test]
fn python_over_json_with_one_member() {
    check_client("Python etcd3gw 2.8 and tooz 9.2", python_over_json, 1);
}

#[test]
fn python_over_json_with_three_members() {
    check_client("Python etcd3gw 2.8 and tooz 9.2", python_over_json, 3);
}

#[test]
fn node_with_one_member() {
    check_client("Node etcd3 1.1", node, 1);
}

#[test]
fn node_with_three_members() {
    check_client("Node etcd3 1.1", node, 3);
}

/// Builds the command that runs a script in `clients/python` with the gRPC client library.
pub(crate) fn python(script: &str) -> Command {
    run_python(&installed("python/bin/python"), script)
}

fn compiled(name: &str) -> Command {
    Command::new(Tools::installed().client(name))
}

fn python_over_json() -> Command {
    run_python(&Tools::installed().python_over_json(), "gateway.py")
}

fn run_python(python: &Path, script: &str) -> Command {
    let mut command = Command::new(python);
    // `-u` disables output buffering, and `-B` keeps compiled files out of the repository.
    command.args(["-u", "-B"]).arg(client_file(&format!("python/{script}")));
    command
}

fn node() -> Command {
    let mut command = Command::new(installed("bin/node"));
    command.env("NODE_PATH", installed("node/node_modules")).arg(client_file("node/client.js"));
    command
}

/// Returns the path of a file in the `clients` directory.
fn client_file(path: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("clients").join(path)
}

fn check_client(name: &str, command: fn() -> Command, members: usize) {
    let mut covered = retry_if_flaky(|| {
        let mut cluster = Cluster::start(members);
        let covered = run_script(&mut cluster, &mut command());
        cluster.check_same_data();
        covered
    });
    covered.sort();
    covered.dedup();
    println!("{name}, members: {members}, leader killed and restarted:");
    for feature in covered {
        println!("  {feature}");
    }
}
