//! `cargo xtask bench`: builds the programs as for packages, and runs benchmarks. Most of
//! them use the load generator `etcdd-load`.
//!
//! - `versus` compares etcdd with etcd. It takes about 25 minutes, about 5 with `--quick`, and
//!   hours with `--full`. `--help` lists all options.
//! - `matrix` compares etcdd with different parts.
//! - `kubernetes` puts the load of a Kubernetes control plane on etcdd and etcd for half an hour,
//!   and checks the guarantees on which clients rely. With `--dev` the programs are not optimized:
//!   they build much faster, and the checks are the same.
//! - `growth` measures one member with 1, 10 and 50 million keys.
//! - `failover` kills, freezes, cuts off, stalls and stops the leaders of etcdd and etcd under
//!   load, and reports the pause and the errors that clients see. It takes about 15 minutes.
//! - `checks` measures how much corruption checks delay puts.
//! - `proxy` compares the gRPC proxies of etcdd and etcd, with 10,000 watchers of one prefix.
//! - `snapshot` saves and restores 10 GiB with etcd and with etcdd.
//! - `targets` compares etcdd and etcd with the goals for speed, in about six minutes.
//! - `neighbours` measures a quiet client beside greedy ones, in about three minutes.
//! - `journal` compares etcdd on PostgreSQL with kine, in five minutes and a long run of thirty.
//! - `profile` shows where a put, or another request, spends its instructions.
//! - `counts` shows how many system calls and similar events a request causes.
//!
//! The first five write tables, data and plots to `bench/` in the target directory, or to the
//! folder that `--output` names.

mod counts;
mod profile;

use std::path::{Path, PathBuf};
use std::process::Command;

use crate::build::{finish, target, usage};
use crate::dist::options::PROFILE;

pub(crate) const DOES: &str = "versus [--quick] …: compare etcdd with etcd; \
    matrix [--quick] …: compare the parts of etcdd; \
    kubernetes …: half an hour of a control plane's load; \
    growth …: up to 50 million keys; checks …: puts during corruption checks; \
    failover …: the pause and the errors when the leader is lost; \
    proxy …: many watchers behind the gRPC proxy; \
    snapshot …: save and restore a large database; \
    targets …: the goals for speed; neighbours …: a quiet client beside greedy ones; \
    journal …: etcdd on PostgreSQL beside kine; \
    profile [put|get]: instructions by function; counts [put|get]: system calls and other events";

const USAGE: &str = "\
bench versus [arguments of etcdd-load versus]
       cargo xtask bench matrix [arguments of etcdd-load matrix]
       cargo xtask bench kubernetes [--dev] [arguments of etcdd-load]
       cargo xtask bench snapshot [--mebibytes=N] [--alone]
       cargo xtask bench checks [--alone]
       cargo xtask bench proxy [--watchers=N] [--rate=N] [--seconds=N]
       cargo xtask bench growth [--keys=N,…]
       cargo xtask bench failover [arguments of etcdd-load failover]
       cargo xtask bench targets [--rows=ROW,…] [--rounds=N] [--seconds=N] [--no-floor]
                                 [--profile]
       cargo xtask bench neighbours [--kinds=KIND,…] [--alone] [--seconds=N] [--members=N]
       cargo xtask bench journal [--rows=ROW,…] [--seconds=N] [--minutes=N]
       cargo xtask bench profile [put|get|serializable-get|txn|…]
       cargo xtask bench counts [put|get|… [PROGRAM]]";

pub(crate) fn run(arguments: &[String]) -> Result<(), String> {
    let Some((name, rest)) = arguments.split_first() else { usage(USAGE) };
    match name.as_str() {
        "versus" | "growth" | "failover" => {
            load(&build(packages(arguments), &[])?, arguments, "bench")
        }
        "matrix" => matrix(arguments),
        "kubernetes" => kubernetes(arguments),
        "snapshot" | "checks" | "targets" => with_tools(arguments),
        "proxy" | "neighbours" | "journal" => {
            let programs = build(packages(arguments), &[])?;
            finish(Command::new(programs.join("etcdd-load")).args(arguments))
        }
        "profile" => profile::run(&build(&["etcdd-load", "etcdd"], &[])?, rest),
        "counts" => counts::run(&build(&["etcdd-load", "etcdd"], &[])?, rest),
        _ => usage(USAGE),
    }
}

fn kubernetes(arguments: &[String]) -> Result<(), String> {
    let (dev, rest): (Vec<String>, Vec<String>) =
        arguments.iter().cloned().partition(|argument| argument == "--dev");
    let programs = if dev.is_empty() {
        build(packages(&rest), &[])?
    } else {
        finish(&mut cargo_build(packages(&rest), &[]))?;
        target()?.join("debug")
    };
    load(&programs, &rest, "bench/kubernetes")
}

/// The packages that a comparison needs. etcdd is not built if `--bin` names another server.
fn packages(arguments: &[String]) -> &'static [&'static str] {
    let given = |name: &str| arguments.iter().any(|argument| argument.starts_with(name));
    if given("--bin=") || given("--help") { &["etcdd-load"] } else { &["etcdd-load", "etcdd"] }
}

fn matrix(arguments: &[String]) -> Result<(), String> {
    // Our `etcdctl` is needed to add members with `quic` URLs, which etcd's `etcdctl` rejects.
    let programs = build(&["etcdd-load", "etcdd", "etcdd-etcdctl"], &["etcdd/parts"])?;
    load(&programs, arguments, "bench/matrix")
}

/// Runs the load generator of this folder of programs. Its results go to `folder` in the target
/// directory, unless the arguments name another one.
fn load(programs: &Path, arguments: &[String], folder: &str) -> Result<(), String> {
    let mut load = Command::new(programs.join("etcdd-load"));
    load.args(arguments);
    if !arguments.iter().any(|argument| argument.starts_with("--output=")) {
        load.arg(format!("--output={}", target()?.join(folder).display()));
    }
    finish(&mut load)
}

fn with_tools(arguments: &[String]) -> Result<(), String> {
    let mut packages = packages(arguments).to_vec();
    // The tools of another server are beside it.
    if packages.contains(&"etcdd") {
        packages.extend(["etcdd-etcdctl", "etcdd-etcdutl"]);
    }
    let programs = build(&packages, &[])?;
    finish(Command::new(programs.join("etcdd-load")).args(arguments))
}

/// Builds packages in the profile `optimized`, with these additional features. Returns the folder
/// of the programs.
fn build(packages: &[&str], features: &[&str]) -> Result<PathBuf, String> {
    finish(cargo_build(packages, features).args(["--profile", PROFILE]))?;
    Ok(target()?.join(PROFILE))
}

fn cargo_build(packages: &[&str], features: &[&str]) -> Command {
    let mut build = Command::new(env!("CARGO"));
    build.arg("build");
    build.args(features.iter().flat_map(|feature| ["--features", feature]));
    build.args(packages.iter().flat_map(|package| ["--package", package]));
    build
}
