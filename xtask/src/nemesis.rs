//! `cargo xtask nemesis`: runs real members and etcd's own clients under random faults.
//! `crates/testing/nemesis` has the rig.

use std::process::Command;

use tempfile::TempDir;

use crate::build::{cargo, copy, finish, install, target};
use crate::selection::{Binaries, Selection};

pub(crate) const DOES: &str = "run members and clients under random faults: \
    [--all-parts] --seeds N,…, --runs N, --server etcd|both, --help; planted: find known bugs";

const PROGRAM: &str = "etcdd-nemesis";

/// The bugs outside the simulator, each with a part of the violation that it must cause.
const BUGS: [(&str, &str); 4] = [
    ("ApiDropsEvents", "violation: watch"),
    ("ApiReadsLocally", "Porcupine finds no order"),
    ("ApiRenewsLocally", "violation: the lease"),
    ("ApiRepeatsWrite", "is applied twice"),
];

/// A short run in which a follower is cut off.
const RUN_FOR_BUGS: [&str; 2] = ["--seeds=364", "--rounds=1"];

pub(crate) fn run(arguments: &[String]) -> Result<(), String> {
    if arguments.iter().any(|argument| argument == "--help") {
        build()?;
        return finish(Command::new(target()?.join("debug").join(PROGRAM)).arg("--help"));
    }
    install("client-nemesis etcd-3.7 iproute2 openssl postgresql")?;
    let arguments = Vec::from_iter(arguments.iter().map(String::as_str));
    match &arguments[..] {
        ["planted"] => planted(),
        ["--all-parts", rest @ ..] => finish(&mut command(Binaries::AllComponents, rest)?),
        all => finish(&mut command(Binaries::RustComponents, all)?),
    }
}

/// Builds the nemesis and the server, and returns the command with these arguments.
pub(crate) fn command(binaries: Binaries, arguments: &[&str]) -> Result<Command, String> {
    build()?;
    let mut nemesis = Command::new(target()?.join("debug").join(PROGRAM));
    if !arguments.iter().any(|argument| argument.starts_with("--programs")) {
        nemesis.arg("--programs").arg(binaries.build()?);
    }
    nemesis.args(arguments);
    Ok(nemesis)
}

/// With a test target, the libraries get the same features as for the black-box tests.
fn build() -> Result<(), String> {
    finish(&mut Selection::DRIVERS.cargo("build --bin=etcdd-nemesis --test=platforms"))
}

/// Checks that the nemesis finds each of the [`BUGS`].
fn planted() -> Result<(), String> {
    let folder = TempDir::new().map_err(|error| format!("no temporary folder: {error}"))?;
    let built = target()?.join("debug");
    build()?;
    finish(&mut cargo("build --bin=etcdd --features=etcdd-api/planted"))?;
    copy(&built.join("etcdd"), folder.path())?;
    // This also puts the ordinary server back.
    Binaries::Debug.build()?;
    for program in ["etcdctl", "etcdutl", PROGRAM] {
        copy(&built.join(program), folder.path())?;
    }
    for (bug, violation) in BUGS {
        let mut rig = Command::new(folder.path().join(PROGRAM));
        rig.args(RUN_FOR_BUGS).env("ETCDD_PLANTED", bug).env("TMPDIR", folder.path());
        let output = rig.output().map_err(|error| format!("{PROGRAM} cannot be run: {error}"))?;
        let output = String::from_utf8_lossy(&output.stdout);
        let found = output.lines().find(|line| line.contains(violation));
        println!("{bug}: {}", found.ok_or(format!("{bug} is not found:\n{output}"))?.trim());
    }
    Ok(())
}
