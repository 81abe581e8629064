//! Tests the web console in headless Chromium. The tests themselves are in
//! `crates/api/console/pages/browser`, and this file starts a cluster for each of their suites. The
//! environment variable `ETCDD_KEYS` sets the number of keys that the first two suites browse.

use std::env;
use std::path::PathBuf;
use std::process::Command;

use harness::installed;
use integration::{Cluster, Server, Tools, User, retry_if_flaky, run_script, succeed};

use super::ENABLE;

const FLAGS: [&str; 2] = [ENABLE, "--bcrypt-cost=4"];

#[test]
fn the_pages_work_without_authentication() {
    retry_if_flaky(|| {
        let mut cluster = Cluster::start_with(3, &FLAGS);
        let mut command = suite_command("without-login", &cluster);
        println!("{}", run_script(&mut cluster, &mut command).join("\n"));
    });
}

#[test]
fn the_pages_work_with_authentication() {
    retry_if_flaky(|| {
        let mut cluster = Cluster::start_with(3, &FLAGS);
        let ctl = cluster.own_etcdctl();
        ctl.run(&["user", "add", "root:root"]);
        ctl.run(&["user", "grant-role", "root", "root"]);
        ctl.run(&["auth", "enable"]);
        cluster.user = Some(User("root"));
        let mut command = suite_command("with-login", &cluster);
        command.env("ROOT_PASSWORD", "root");
        println!("{}", run_script(&mut cluster, &mut command).join("\n"));
    });
}

#[test]
fn etcdctl_serves_the_pages_for_etcd() {
    let etcd = Server::at(Tools::installed().etcd_3_7());
    run_suite("etcd", || Cluster::start_server(&etcd, 3, &[]));
}

#[test]
fn etcdctl_serves_the_pages_for_a_snapshot() {
    run_suite("snapshot", || start_with_backups(&FLAGS));
}

/// Returns the binary that `ETCDD_CHROMIUM` names, or else `chromium` from `PATH`.
fn chromium() -> Option<PathBuf> {
    env::var_os("ETCDD_CHROMIUM").map(PathBuf::from).or_else(|| {
        let dirs = env::var_os("PATH")?;
        env::split_paths(&dirs).map(|dir| dir.join("chromium")).find(|path| path.is_file())
    })
}

fn start_with_backups(flags: &[&str]) -> Cluster {
    let mut cluster = Cluster::prepare(Server::under_test(), 1, flags);
    let target = cluster.path().join("backups");
    std::fs::create_dir(&target).expect("the folder of the cluster is writable");
    cluster.members[0].add_flag(format!("--backup-target={}", target.display()));
    cluster.start_all();
    cluster
}

/// Runs a browser suite that requests no faults.
fn run_suite(name: &str, start: impl Fn() -> Cluster) {
    retry_if_flaky(|| {
        let cluster = start();
        print!("{}", succeed(&mut suite_command(name, &cluster)));
    });
}

fn suite_command(name: &str, cluster: &Cluster) -> Command {
    let script =
        concat!(env!("CARGO_MANIFEST_DIR"), "/../crates/api/console/pages/browser/main.mjs");
    let mut command = Command::new(installed("bin/node"));
    command
        .args([script, name])
        .env("NODE_PATH", installed("playwright/node_modules"))
        .env("CHROMIUM", chromium().expect("install chromium, or set ETCDD_CHROMIUM"))
        .env("ETCDCTL", cluster.own_etcdctl().path)
        .env("ENDPOINTS", cluster.endpoints().join(","))
        .env("TMPDIR", cluster.path());
    command
}
