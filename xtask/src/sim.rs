//! `cargo xtask sim`: runs the simulator. It is built in the release profile, because a seed takes
//! much longer without optimization.

use crate::build::finish;
use crate::selection::Selection;

pub(crate) const DOES: &str =
    "run simulations: --seed N [--shrink], --runs N, --hours H, --consensus NAME, planted";

pub(crate) fn run(arguments: &[String]) -> Result<(), String> {
    finish(Selection::SIMULATOR.cargo("run --quiet").arg("--").args(arguments))
}
