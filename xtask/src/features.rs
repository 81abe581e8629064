//! `cargo xtask features`: checks that the programs compile with each feature alone, with the
//! default ones, with none and with all. Then it builds the smallest `etcdd` and `etcdctl`, prints
//! their sizes, and runs them. `--check` and `--sizes` each run one of these steps. `--quick` is
//! the short form of `--check` for the `features` suite: it checks only none, all, and the smallest
//! programs.
//!
//! This task also checks that no package of the workspace adds parts to the defaults.

use std::fs;
use std::path::Path;
use std::process::Command;

use cargo_metadata::{DependencyKind, Package};
use harness::{MemberSetup, READY_LINE, WAIT_MAX};

use crate::build::{cargo, metadata, run_command, target, usage};
use crate::dist::options::PROFILE;

pub(crate) const SUMMARY: &str =
    "check that the programs compile with each feature alone, and measure and run the smallest";

const ETCDCTL: &str = "etcdd-etcdctl";
const PACKAGES: [&str; 3] = ["etcdd", "etcdd-etcdutl", ETCDCTL];
/// The libraries in which the features of the programs compile the parts in.
const LIBRARIES: [&str; 3] = ["etcdd-server", "etcdd-member", "etcdd-datadir"];

/// The feature for all front ends. It adds no part.
const FRONT_ENDS: &str = "front-ends";

/// Features that only combine others.
const COMBINATIONS: [&str; 5] =
    [FRONT_ENDS, "parts", "parts-in-rust", "transport-grpc", "transport-quic"];

/// The groups of commands that a build of `etcdctl` with the feature `minimal` can add.
const COMMAND_GROUPS: [&str; 9] =
    ["backup", "checks", "console", "doctor", "files", "inspect", "migrate", "mirror", "v2"];

/// The package, the program and the features of the smallest useful builds. The server keeps its
/// data, forms clusters and answers gRPC calls.
const SMALLEST: [(&str, &str, &str); 2] = [
    ("etcdd", "etcdd", "backend-lsm,front-grpc,peers-grpc,raft,raftlog-wal"),
    (ETCDCTL, "etcdctl", "minimal"),
];

pub(crate) fn run(arguments: &[String]) -> Result<(), String> {
    match arguments {
        [] => check_extremes().and_then(|()| check_each()).and_then(|()| build_smallest()),
        [flag] if flag == "--check" => check_extremes().and_then(|()| check_each()),
        [flag] if flag == "--quick" => check_extremes(),
        [flag] if flag == "--sizes" => build_smallest(),
        _ => usage("features [--check | --quick | --sizes]"),
    }
}

/// Checks the builds with no features, with all, and with the fewest useful ones.
pub(crate) fn check_extremes() -> Result<(), String> {
    let packages = metadata()?.packages;
    if let Some(package) = packages.iter().find(|package| enables_components(package)) {
        return Err(format!(
            "{} enables features of {}, which adds parts to every server that is built with it: \
             remove these features from its dependencies",
            package.name,
            LIBRARIES.join(" or ")
        ));
    }
    for package_name in PACKAGES {
        clippy(package_name, "no features", &[])?;
        clippy(package_name, "all features", &["--all-features"])?;
    }
    SMALLEST
        .iter()
        .try_for_each(|(package, _, chosen)| clippy(package, chosen, &["--features", chosen]))
}

fn check_each() -> Result<(), String> {
    let packages = metadata()?.packages;
    for package in PACKAGES {
        for feature in features(&packages, package) {
            let is_group = package == ETCDCTL && COMMAND_GROUPS.contains(&feature);
            let chosen = if is_group { format!("minimal,{feature}") } else { feature.to_owned() };
            clippy(package, &format!("{chosen} alone"), &["--features", &chosen])?;
        }
    }
    Ok(())
}

/// Builds in a directory of its own, so that the complete programs of a release stay in place.
fn build_smallest() -> Result<(), String> {
    let target = target()?.join("smallest");
    for (package, binary, features) in SMALLEST {
        let mut command = cargo("build");
        command.args(["--quiet", "--profile", PROFILE, "--no-default-features"]);
        command.args(["--package", package, "--features", features]);
        command.arg("--target-dir").arg(&target);
        command.env("CARGO_PROFILE_OPTIMIZED_DEBUG", "false");
        run_command(command.env("CARGO_PROFILE_OPTIMIZED_STRIP", "symbols"))?;
        let file = target.join(PROFILE).join(binary);
        let size = fs::metadata(&file).map_err(|error| format!("{}: {error}", file.display()))?;
        println!("{binary} with {features}: {} KiB without symbols", size.len() >> 10);
    }
    run_smallest(&target.join(PROFILE))
}

/// Checks that the programs in this folder store a key, and that `etcdctl` names the feature of a
/// command that it lacks.
fn run_smallest(dir: &Path) -> Result<(), String> {
    let setup = MemberSetup::new("smallest");
    let server = setup.spawn(&mut Command::new(dir.join("etcdd")));
    server.wait_for_line(READY_LINE, WAIT_MAX).map_err(|error| format!("etcdd: {error}"))?;
    // The arguments, whether the command succeeds, and a text that it prints.
    for (arguments, succeeds, text) in [
        ("put key stored", true, "OK\n"),
        ("get key", true, "key\nstored\n"),
        ("du", false, "built without the Cargo feature inspect"),
    ] {
        let mut command = Command::new(dir.join("etcdctl"));
        command.args(["--endpoints", &setup.client_url]).args(arguments.split(' '));
        let output = harness::output(&mut command, "", WAIT_MAX);
        let printed = if succeeds { &output.stdout } else { &output.stderr };
        if output.status.success() != succeeds || !String::from_utf8_lossy(printed).contains(text) {
            return Err(format!("etcdctl {arguments}: expected {text:?}, got {output:?}"));
        }
        println!("etcdctl {arguments}: ok");
    }
    Ok(())
}

/// Whether a package enables parts by its dependencies.
///
/// If a build names no package, Cargo combines the features that all packages of the workspace
/// enable, except in their dev-dependencies. So `cargo run --bin etcdd` would compile all these
/// parts, including the C++ code of RocksDB.
fn enables_components(package: &Package) -> bool {
    package.dependencies.iter().any(|dependency| {
        let is_linked = dependency.kind != DependencyKind::Development;
        LIBRARIES.contains(&dependency.name.as_str())
            && is_linked
            && dependency.features.iter().any(|feature| feature != FRONT_ENDS)
    })
}

/// The features of a program that are checked alone.
fn features<'a>(packages: &'a [Package], package_name: &str) -> Vec<&'a str> {
    let package = packages.iter().find(|package| *package.name == *package_name);
    let names = package.into_iter().flat_map(|package| package.features.keys());
    names.map(String::as_str).filter(|name| !COMBINATIONS.contains(name)).collect()
}

/// Runs clippy with the features that `flags` choose and `choice` describes. It also reports code
/// that they leave unused.
fn clippy(package: &str, choice: &str, flags: &[&str]) -> Result<(), String> {
    let mut command = cargo("clippy");
    command.args(["--quiet", "--package", package, "--no-default-features"]);
    command.args(["--config", ".cargo/no-cxx.toml"]).args(flags).args(["--", "-D", "warnings"]);
    run_command(&mut command).map_err(|error| format!("{package} with {choice}: {error}"))?;
    println!("{package} with {choice}: ok");
    Ok(())
}
