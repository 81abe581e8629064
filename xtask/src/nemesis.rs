//! `cargo xtask nemesis`: runs real members and etcd's Go client under random faults. This task
//! only builds and starts the tool, which is in `crates/testing/nemesis`.

use std::process::Command;

use tempfile::TempDir;

use crate::build::{install, run_command, target};
use crate::selection::{PackageSet, ServerBuild};

pub(crate) const SUMMARY: &str = "run members and clients under random faults: \
    [--all-parts] --seeds N,…, --runs N, --server etcd|both, --robustness, --help; \
    planted: find known bugs";

const BINARY: &str = "etcdd-nemesis";

/// Deliberately planted bugs that are outside the simulator's scope, each with a substring of the
/// violation that the nemesis must report.
const BUGS: [(&str, &str); 4] = [
    ("ApiDropsEvents", "violation: watch"),
    ("ApiReadsLocally", "Porcupine finds no order"),
    ("ApiRenewsLocally", "violation: the lease"),
    ("ApiRepeatsWrite", "is applied twice"),
];

/// A short run in which a follower is partitioned.
const RUN_FOR_BUGS: [&str; 2] = ["--seeds=364", "--rounds=1"];

/// Like [`BUGS`] and [`RUN_FOR_BUGS`], for the checks of etcd's robustness tests.
const ROBUSTNESS_BUGS: [(&str, &str); 2] =
    [("ApiDropsEvents", "watch: Failure: broke"), ("ApiReadsLocally", "linearization: Failure")];
const ROBUSTNESS_RUN: [&str; 4] = ["--robustness", "--catch-up", "--seeds=1", "--rounds=2"];

pub(crate) fn run(arguments: &[String]) -> Result<(), String> {
    if arguments.iter().any(|argument| argument == "--help") {
        build()?;
        return run_command(Command::new(target()?.join("debug").join(BINARY)).arg("--help"));
    }
    install("client-nemesis etcd-3.7 iproute2 openssl postgresql")?;
    if arguments.iter().any(|argument| argument == "--robustness") {
        install("client-robustness")?;
    }
    let arguments = Vec::from_iter(arguments.iter().map(String::as_str));
    match &arguments[..] {
        ["planted"] => find_planted_bugs(&BUGS, &RUN_FOR_BUGS),
        ["--all-parts", rest @ ..] => run_command(&mut command(ServerBuild::AllComponents, rest)?),
        all => run_command(&mut command(ServerBuild::RustComponents, all)?),
    }
}

/// Builds the nemesis and the server, and returns a command that runs the nemesis with `arguments`.
pub(crate) fn command(binaries: ServerBuild, arguments: &[&str]) -> Result<Command, String> {
    build()?;
    let mut nemesis = Command::new(target()?.join("debug").join(BINARY));
    if !arguments.iter().any(|argument| argument.starts_with("--programs")) {
        nemesis.arg("--programs").arg(binaries.build()?);
    }
    nemesis.args(arguments);
    Ok(nemesis)
}

/// Builds the nemesis. Including a test target gives the libraries the same features as in the
/// black-box tests, which avoids recompiling them.
fn build() -> Result<(), String> {
    run_command(&mut PackageSet::DRIVERS.cargo("build --bin=etcdd-nemesis --test=platforms"))
}

/// Checks that etcd's model and watch validators each find a planted bug.
pub(crate) fn find_planted_bugs_with_robustness() -> Result<(), String> {
    find_planted_bugs(&ROBUSTNESS_BUGS, &ROBUSTNESS_RUN)
}

/// Checks that a run with these arguments reports the violation of each bug.
fn find_planted_bugs(bugs: &[(&str, &str)], arguments: &[&str]) -> Result<(), String> {
    // The failed runs leave their logs here.
    let dir = TempDir::new().map_err(|error| format!("no temporary directory: {error}"))?;
    let mut nemesis = command(ServerBuild::Planted, arguments)?;
    for (bug, violation) in bugs {
        nemesis.env("ETCDD_PLANTED", bug).env("TMPDIR", dir.path());
        let output =
            nemesis.output().map_err(|error| format!("{BINARY} cannot be run: {error}"))?;
        let output = String::from_utf8_lossy(&output.stdout);
        let found = output.lines().find(|line| line.contains(violation));
        println!("{bug}: {}", found.ok_or(format!("{bug} is not found:\n{output}"))?.trim());
    }
    Ok(())
}
