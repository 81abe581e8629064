//! `cargo xtask sim`: runs the simulator. It is built in the release profile, because a seed takes
//! much longer without optimization.

use std::process::Command;

use crate::build::finish;

pub(crate) const DOES: &str =
    "run simulations: --seed N [--shrink], --runs N, --hours H, --consensus NAME, planted";

pub(crate) fn run(arguments: &[String]) -> Result<(), String> {
    let mut sim = Command::new(env!("CARGO"));
    sim.args(["run", "--quiet", "--release", "--package", "etcdd-sim"]);
    // No bug is active unless the arguments plant it, so one build serves all commands.
    finish(sim.args(["--features", "planted", "--"]).args(arguments))
}
