//! `cargo xtask nemesis`: runs real members and etcd's own clients under random faults. It uses the
//! programs of `cargo xtask test`. `benches/nemesis` has the rig.

use std::process::Command;

use tempfile::TempDir;

use crate::build::{copy, finish, target};
use crate::test::Parts;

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
    finish(&mut Command::new("integration/setup"))?;
    let (parts, arguments) = match arguments {
        [only] if only == "planted" => return planted(),
        [first, rest @ ..] if first == "--all-parts" => (Parts::All, rest),
        _ => (Parts::InRust, arguments),
    };
    finish(parts.cargo("build").arg("--bins"))?;
    finish(Command::new(target()?.join("debug").join(PROGRAM)).args(arguments))
}

fn planted() -> Result<(), String> {
    let folder = TempDir::new().map_err(|error| format!("no temporary folder: {error}"))?;
    let built = target()?.join("debug");
    finish(Parts::InRust.cargo("build").args(["--bin=etcdd", "--features=etcdd-api/planted"]))?;
    copy(&built.join("etcdd"), folder.path())?;
    // This also puts the ordinary server back.
    finish(Parts::InRust.cargo("build").arg("--bins"))?;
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
