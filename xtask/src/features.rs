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
use harness::{MemberSetup, PATIENCE, READY_LINE};

use crate::build::{cargo, finish, metadata, target, usage};
use crate::dist::options::PROFILE;

pub(crate) const DOES: &str =
    "check that the programs compile with each feature alone, and measure and run the smallest";

const ETCDCTL: &str = "etcdd-etcdctl";
const PROGRAMS: [&str; 3] = ["etcdd", "etcdd-etcdutl", ETCDCTL];
/// The libraries in which the features of the programs compile the parts in.
const LIBRARIES: [&str; 3] = ["etcdd-server", "etcdd-member", "etcdd-datadir"];

/// The feature for all front ends. It adds no part.
const FRONT_ENDS: &str = "front-ends";

/// Features that only combine others.
const COMBINATIONS: [&str; 5] =
    [FRONT_ENDS, "parts", "parts-in-rust", "transport-grpc", "transport-quic"];

/// The groups of commands that a build of `etcdctl` with the feature `minimal` can add.
const GROUPS: [&str; 9] =
    ["backup", "checks", "console", "doctor", "files", "inspect", "migrate", "mirror", "v2"];

/// The package, the program and the features of the smallest useful builds. The server keeps its
/// data, forms clusters and answers gRPC calls.
const SMALLEST: [(&str, &str, &str); 2] = [
    ("etcdd", "etcdd", "backend-lsm,front-grpc,peers-grpc,raft,raftlog-wal"),
    (ETCDCTL, "etcdctl", "minimal"),
];

pub(crate) fn run(arguments: &[String]) -> Result<(), String> {
    match arguments {
        [] => check_extremes().and_then(|()| check_each()).and_then(|()| smallest()),
        [flag] if flag == "--check" => check_extremes().and_then(|()| check_each()),
        [flag] if flag == "--quick" => check_extremes(),
        [flag] if flag == "--sizes" => smallest(),
        _ => usage("features [--check | --quick | --sizes]"),
    }
}

/// Checks the builds with no features, with all, and with the fewest useful ones.
pub(crate) fn check_extremes() -> Result<(), String> {
    let packages = metadata()?.packages;
    if let Some(package) = packages.iter().find(|package| adds_parts(package)) {
        return Err(format!(
            "{} enables features of {}, which adds parts to every server that is built with it: \
             remove these features from its dependencies",
            package.name,
            LIBRARIES.join(" or ")
        ));
    }
    for program in PROGRAMS {
        clippy(program, "no features", &[])?;
        clippy(program, "all features", &["--all-features"])?;
    }
    SMALLEST
        .iter()
        .try_for_each(|(package, _, chosen)| clippy(package, chosen, &["--features", chosen]))
}

fn check_each() -> Result<(), String> {
    let packages = metadata()?.packages;
    for program in PROGRAMS {
        for feature in features(&packages, program) {
            let is_group = program == ETCDCTL && GROUPS.contains(&feature);
            let chosen = if is_group { format!("minimal,{feature}") } else { feature.to_owned() };
            clippy(program, &format!("{chosen} alone"), &["--features", &chosen])?;
        }
    }
    Ok(())
}

/// Builds in a directory of its own, so that the complete programs of a release stay in place.
fn smallest() -> Result<(), String> {
    let target = target()?.join("smallest");
    for (package, program, features) in SMALLEST {
        let mut command = cargo("build");
        command.args(["--quiet", "--profile", PROFILE, "--no-default-features"]);
        command.args(["--package", package, "--features", features]);
        command.arg("--target-dir").arg(&target);
        command.env("CARGO_PROFILE_OPTIMIZED_DEBUG", "false");
        finish(command.env("CARGO_PROFILE_OPTIMIZED_STRIP", "symbols"))?;
        let file = target.join(PROFILE).join(program);
        let size = fs::metadata(&file).map_err(|error| format!("{}: {error}", file.display()))?;
        println!("{program} with {features}: {} KiB without symbols", size.len() >> 10);
    }
    run_smallest(&target.join(PROFILE))
}

/// Checks that the programs in this folder store a key, and that `etcdctl` names the feature of a
/// command that it lacks.
fn run_smallest(folder: &Path) -> Result<(), String> {
    let setup = MemberSetup::new("smallest");
    let server = setup.spawn(&mut Command::new(folder.join("etcdd")));
    server.wait_for_line(READY_LINE, PATIENCE).map_err(|error| format!("etcdd: {error}"))?;
    // The arguments, whether the command succeeds, and a text that it prints.
    for (arguments, succeeds, text) in [
        ("put key stored", true, "OK\n"),
        ("get key", true, "key\nstored\n"),
        ("du", false, "built without the Cargo feature inspect"),
    ] {
        let mut command = Command::new(folder.join("etcdctl"));
        command.args(["--endpoints", &setup.client_url]).args(arguments.split(' '));
        let output = harness::output(&mut command, "", PATIENCE);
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
fn adds_parts(package: &Package) -> bool {
    package.dependencies.iter().any(|dependency| {
        let is_always = dependency.kind != DependencyKind::Development;
        LIBRARIES.contains(&dependency.name.as_str())
            && is_always
            && dependency.features.iter().any(|feature| feature != FRONT_ENDS)
    })
}

/// The features of a program that are checked alone.
fn features<'a>(packages: &'a [Package], program: &str) -> Vec<&'a str> {
    let package = packages.iter().find(|package| *package.name == *program);
    let names = package.into_iter().flat_map(|package| package.features.keys());
    names.map(String::as_str).filter(|name| !COMBINATIONS.contains(name)).collect()
}

/// Runs clippy with the features that `flags` choose and `choice` describes. It also reports code
/// that they leave unused.
fn clippy(program: &str, choice: &str, flags: &[&str]) -> Result<(), String> {
    let mut command = cargo("clippy");
    command.args(["--quiet", "--package", program, "--no-default-features"]);
    command.args(["--config", ".cargo/no-cxx.toml"]).args(flags).args(["--", "-D", "warnings"]);
    finish(&mut command).map_err(|error| format!("{program} with {choice}: {error}"))?;
    println!("{program} with {choice}: ok");
    Ok(())
}
