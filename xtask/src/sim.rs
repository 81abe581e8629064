//! `cargo xtask sim`: runs the simulator. It is built in the release profile, because a seed takes
//! much longer without optimization.

use crate::build::run_command;
use crate::selection::PackageSet;

pub(crate) const SUMMARY: &str =
    "run simulations: --seed N [--shrink], --runs N, --hours H, --consensus NAME, planted";

pub(crate) fn run(arguments: &[String]) -> Result<(), String> {
    run_command(PackageSet::SIMULATOR.cargo("run --quiet").arg("--").args(arguments))
}
