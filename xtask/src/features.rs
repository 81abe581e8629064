//! `cargo xtask features`: checks that the binaries compile with each Cargo feature alone, with the
//! default features, with none and with all. Then it builds the smallest `etcdd` and `etcdctl`,
//! prints their sizes, and runs them. `--check` and `--sizes` each run one of these two steps.
//! `--quick` is a shorter `--check` for the `features` suite: it checks only no features, all
//! features, each feature of the `tools` crate, and the smallest builds.
//!
//! The task also checks that no workspace package adds optional components to the default build.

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
/// The library with one feature for each larger command of `etcdctl`.
const TOOLS: &str = "etcdd-tools";
const PACKAGES: [&str; 3] = ["etcdd", "etcdd-etcdutl", ETCDCTL];
/// The libraries whose features compile the components into the binaries.
const LIBRARIES: [&str; 3] = ["etcdd-server", "etcdd-member", "etcdd-datadir"];

/// The feature that enables all front ends. It adds no component.
const FRONT_ENDS: &str = "front-ends";

/// Features that only combine others.
const COMBINATIONS: [&str; 5] =
    [FRONT_ENDS, "parts", "parts-in-rust", "transport-grpc", "transport-quic"];

/// The command groups that can be added to a `minimal` build of `etcdctl`.
const COMMAND_GROUPS: [&str; 9] =
    ["backup", "checks", "console", "doctor", "files", "inspect", "migrate", "mirror", "v2"];

/// The package, binary and features of the smallest useful builds. The smallest server persists its
/// data, forms clusters and serves gRPC.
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
    // The builds above enable these features together, which hides a missing dependency.
    for feature in features(&packages, TOOLS) {
        clippy(TOOLS, &format!("{feature} alone"), &["--features", feature])?;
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

/// Builds and runs the smallest binaries. It uses a separate target directory, so that it does not
/// overwrite the full release binaries.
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

/// Checks that the binaries in `dir` can store a key, and that `etcdctl` names the missing feature
/// for a command that is not compiled in.
fn run_smallest(dir: &Path) -> Result<(), String> {
    let setup = MemberSetup::new("smallest");
    let server = setup.spawn(&mut Command::new(dir.join("etcdd")));
    server.wait_for_line(READY_LINE, WAIT_MAX).map_err(|error| format!("etcdd: {error}"))?;
    // The arguments, whether the command must succeed, and text that it must print.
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

/// Whether a package enables optional components through its dependencies.
///
/// If a build names no package, Cargo unifies the features that all workspace packages enable,
/// except through dev-dependencies. `cargo run --bin etcdd` would then compile all those
/// components, including RocksDB's C++ code.
fn enables_components(package: &Package) -> bool {
    package.dependencies.iter().any(|dependency| {
        let is_linked = dependency.kind != DependencyKind::Development;
        LIBRARIES.contains(&dependency.name.as_str())
            && is_linked
            && dependency.features.iter().any(|feature| feature != FRONT_ENDS)
    })
}

/// Returns the features of a package that are checked one at a time.
fn features<'a>(packages: &'a [Package], package_name: &str) -> Vec<&'a str> {
    let package = packages.iter().find(|package| *package.name == *package_name);
    let names = package.into_iter().flat_map(|package| package.features.keys());
    names.map(String::as_str).filter(|name| !COMBINATIONS.contains(name)).collect()
}

/// Runs clippy with the features that `flags` select, which also reports code that they leave
/// unused. `choice` describes the selection in the output.
fn clippy(package: &str, choice: &str, flags: &[&str]) -> Result<(), String> {
    let mut command = cargo("clippy");
    command.args(["--quiet", "--package", package, "--no-default-features"]);
    command.args(["--config", ".cargo/no-cxx.toml"]).args(flags).args(["--", "-D", "warnings"]);
    run_command(&mut command).map_err(|error| format!("{package} with {choice}: {error}"))?;
    println!("{package} with {choice}: ok");
    Ok(())
}
