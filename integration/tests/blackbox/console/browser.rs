//! The console's pages in headless Chromium. The tests are in `crates/api/console/pages/browser`,
//! and this file starts a cluster for each of their suites. The variable `ETCDD_KEYS` sets the
//! number of keys that the first two browse.

use std::env;
use std::path::PathBuf;
use std::process::Command;

use harness::installed;
use integration::{Cluster, Server, Tools, User, repeat_if_spoiled, run_script, succeed};

use super::ENABLE;

const FLAGS: [&str; 2] = [ENABLE, "--bcrypt-cost=4"];

#[test]
fn the_pages_work_without_authentication() {
    repeat_if_spoiled(|| {
        let mut cluster = Cluster::start_with(3, &FLAGS);
        let mut command = suite("without-login", &cluster);
        println!("{}", run_script(&mut cluster, &mut command).join("\n"));
    });
}

#[test]
fn the_pages_work_with_authentication() {
    repeat_if_spoiled(|| {
        let mut cluster = Cluster::start_with(3, &FLAGS);
        let ctl = cluster.own_etcdctl();
        ctl.run(&["user", "add", "root:root"]);
        ctl.run(&["user", "grant-role", "root", "root"]);
        ctl.run(&["auth", "enable"]);
        cluster.user = Some(User("root"));
        let mut command = suite("with-login", &cluster);
        command.env("ROOT_PASSWORD", "root");
        println!("{}", run_script(&mut cluster, &mut command).join("\n"));
    });
}

#[test]
fn etcdctl_serves_the_pages_for_etcd() {
    let etcd = Server::at(Tools::installed().etcd_3_7());
    run("etcd", || Cluster::start_of(&etcd, 3, &[]));
}

#[test]
fn etcdctl_serves_the_pages_for_a_snapshot() {
    run("snapshot", || with_backups(&FLAGS));
}

/// The program that `ETCDD_CHROMIUM` names, or else `chromium` in the search path.
fn chromium() -> Option<PathBuf> {
    env::var_os("ETCDD_CHROMIUM").map(PathBuf::from).or_else(|| {
        let folders = env::var_os("PATH")?;
        env::split_paths(&folders).map(|folder| folder.join("chromium")).find(|path| path.is_file())
    })
}

fn with_backups(flags: &[&str]) -> Cluster {
    let mut cluster = Cluster::prepare(Server::under_test(), 1, flags);
    let target = cluster.path().join("backups");
    std::fs::create_dir(&target).expect("the folder of the cluster is writable");
    cluster.members[0].add_flag(format!("--backup-target={}", target.display()));
    cluster.start_all();
    cluster
}

/// Runs a suite that asks for no fault.
fn run(name: &str, start: impl Fn() -> Cluster) {
    repeat_if_spoiled(|| {
        let cluster = start();
        print!("{}", succeed(&mut suite(name, &cluster)));
    });
}

fn suite(name: &str, cluster: &Cluster) -> Command {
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
