//! `cargo xtask bench`: builds the programs in the release profile and runs benchmarks. Most of
//! them use the load generator `etcdd-load`.
//!
//! - `versus` compares etcdd with etcd. It takes about 25 minutes, about 5 with `--quick`, and
//!   hours with `--full`. `--help` lists all options.
//! - `matrix` compares etcdd with different parts.
//! - `kubernetes` puts the load of a Kubernetes control plane on etcdd and etcd for half an hour,
//!   and checks the guarantees on which clients rely. With `--dev` the programs are not optimized:
//!   they build much faster, and the checks are the same.
//! - `growth` measures one member with 1, 10 and 50 million keys.
//! - `checks` measures how much corruption checks delay puts.
//! - `snapshot` saves and restores 10 GiB with etcd and with etcdd.
//! - `profile` shows where a put, or another request, spends its instructions.
//! - `counts` shows how many system calls and similar events a request causes.
//!
//! The first four write tables, data and plots to `bench/` in the target directory, or to the
//! folder that `--output` names.

mod counts;
mod profile;

use std::path::Path;
use std::process::{Command, ExitCode};

use crate::build::{finish, target};

pub(crate) const DOES: &str = "versus [--quick] …: compare etcdd with etcd; \
    matrix [--quick] …: compare the parts of etcdd; \
    kubernetes …: half an hour of a control plane's load; \
    growth …: up to 50 million keys; checks …: puts during corruption checks; \
    snapshot …: save and restore a large database; \
    profile [put|get]: instructions by function; counts [put|get]: system calls and other events";

pub(crate) fn run(arguments: &[String]) -> ExitCode {
    let (result, name) = match arguments.split_first() {
        Some((first, _)) if first == "versus" => (versus(arguments), "versus"),
        Some((first, _)) if first == "matrix" => (matrix(arguments), "matrix"),
        Some((first, rest)) if first == "kubernetes" => (kubernetes(rest), "kubernetes"),
        Some((first, _)) if first == "snapshot" => (with_tools(arguments), "snapshot"),
        Some((first, _)) if first == "checks" => (with_tools(arguments), "checks"),
        Some((first, _)) if first == "growth" => (versus(arguments), "growth"),
        Some((first, rest)) if first == "profile" => (profile(rest), "profile"),
        Some((first, rest)) if first == "counts" => (counts(rest), "counts"),
        _ => {
            eprintln!("usage: cargo xtask bench versus [arguments of etcdd-load versus]");
            eprintln!("       cargo xtask bench matrix [arguments of etcdd-load matrix]");
            eprintln!("       cargo xtask bench kubernetes [--dev] [arguments of etcdd-load]");
            eprintln!("       cargo xtask bench snapshot [--mebibytes=N] [--alone]");
            eprintln!("       cargo xtask bench checks [--alone]");
            eprintln!("       cargo xtask bench growth [--keys=N,…]");
            eprintln!("       cargo xtask bench profile [put|get|serializable-get|txn|…]");
            eprintln!("       cargo xtask bench counts [put|get|… [PROGRAM]]");
            return ExitCode::from(2);
        }
    };
    match result {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("{name}: {error}");
            ExitCode::FAILURE
        }
    }
}

fn versus(arguments: &[String]) -> Result<(), String> {
    let target = target()?;
    build(packages(arguments), &[])?;
    load(&target.join("release"), arguments, &target.join("bench"))
}

fn kubernetes(arguments: &[String]) -> Result<(), String> {
    let target = target()?;
    let (dev, rest): (Vec<String>, Vec<String>) =
        arguments.iter().cloned().partition(|argument| argument == "--dev");
    let packages = packages(&rest);
    let profile = if dev.is_empty() { "release" } else { "debug" };
    if dev.is_empty() {
        build(packages, &[])?;
    } else {
        finish(&mut cargo_build(packages, &[]))?;
    }
    let arguments = [vec!["kubernetes".to_owned()], rest].concat();
    load(&target.join(profile), &arguments, &target.join("bench/kubernetes"))
}

/// The packages that a comparison needs. etcdd is not built if `--bin` names another server.
fn packages(arguments: &[String]) -> &'static [&'static str] {
    let given = |name: &str| arguments.iter().any(|argument| argument.starts_with(name));
    if given("--bin=") || given("--help") { &["etcdd-load"] } else { &["etcdd-load", "etcdd"] }
}

fn matrix(arguments: &[String]) -> Result<(), String> {
    let target = target()?;
    // Our `etcdctl` is needed to add members with `quic` URLs, which etcd's `etcdctl` rejects.
    build(&["etcdd-load", "etcdd", "etcdd-etcdctl"], &["etcdd/parts"])?;
    load(&target.join("release"), arguments, &target.join("bench/matrix"))
}

/// Runs the load generator of this folder of programs. Its results go to `folder`, unless the
/// arguments name another one.
fn load(programs: &Path, arguments: &[String], folder: &Path) -> Result<(), String> {
    let mut load = Command::new(programs.join("etcdd-load"));
    load.args(arguments);
    if !arguments.iter().any(|argument| argument.starts_with("--output=")) {
        load.arg(format!("--output={}", folder.display()));
    }
    finish(&mut load)
}

fn with_tools(arguments: &[String]) -> Result<(), String> {
    build(&["etcdd-load", "etcdd", "etcdd-etcdctl", "etcdd-etcdutl"], &[])?;
    finish(Command::new(target()?.join("release/etcdd-load")).args(arguments))
}

fn profile(arguments: &[String]) -> Result<(), String> {
    let target = target()?;
    build(&["etcdd-load", "etcdd"], &[])?;
    profile::run(&target.join("release"), arguments)
}

fn counts(arguments: &[String]) -> Result<(), String> {
    let target = target()?;
    build(&["etcdd-load", "etcdd"], &[])?;
    counts::run(&target.join("release"), arguments)
}

/// Builds packages in the release profile, with these additional features.
fn build(packages: &[&str], features: &[&str]) -> Result<(), String> {
    finish(cargo_build(packages, features).arg("--release"))
}

fn cargo_build(packages: &[&str], features: &[&str]) -> Command {
    let mut build = Command::new(env!("CARGO"));
    build.arg("build");
    build.args(features.iter().flat_map(|feature| ["--features", feature]));
    build.args(packages.iter().flat_map(|package| ["--package", package]));
    build
}
