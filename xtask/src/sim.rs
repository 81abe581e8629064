//! `cargo xtask sim`: runs the simulator. It is built in the release profile, in which a seed takes
//! one millisecond instead of ten.

use std::process::{Command, ExitCode};

pub(crate) const DOES: &str =
    "run simulations: --seed N [--shrink], --runs N, --hours H, --consensus NAME, planted";

pub(crate) fn run(arguments: &[String]) -> ExitCode {
    let cargo = env!("CARGO");
    let mut sim = Command::new(cargo);
    sim.args(["run", "--quiet", "--release", "--package", "etcdd-sim"]);
    // No bug is active unless the arguments plant it, so one build serves all commands.
    sim.args(["--features", "planted", "--"]).args(arguments);
    match sim.status() {
        Ok(status) if status.success() => ExitCode::SUCCESS,
        Ok(_) => ExitCode::FAILURE,
        Err(error) => {
            eprintln!("{cargo} cannot be run: {error}");
            ExitCode::FAILURE
        }
    }
}
