//! The development tasks of this workspace: `cargo xtask <task>`.
//!
//! Each task is a module with a function `run`, and a row in [`TASKS`].

mod bench;
mod build;
mod dist;
mod features;
mod fuzz;
mod image;
mod integration;
mod nemesis;
mod packages;
mod pgo;
mod scratch;
mod selection;
mod semver;
mod sim;
mod test;
mod tidy;

use std::{env, process::ExitCode};

struct Task {
    name: &'static str,
    /// The description that the usage text shows.
    does: &'static str,
    run: fn(&[String]) -> Result<(), String>,
}

const TASKS: [Task; 14] = [
    Task { name: "bench", does: bench::DOES, run: bench::run },
    Task { name: "dist", does: dist::DOES, run: dist::run },
    Task { name: "features", does: features::DOES, run: features::run },
    Task { name: "fuzz", does: fuzz::DOES, run: fuzz::run },
    Task { name: "image", does: image::DOES, run: image::run },
    Task { name: "integration", does: integration::DOES, run: integration::run },
    Task { name: "licenses", does: dist::licenses::DOES, run: dist::licenses::run },
    Task { name: "nemesis", does: nemesis::DOES, run: nemesis::run },
    Task { name: "packages", does: packages::DOES, run: packages::run },
    Task { name: "pgo", does: pgo::DOES, run: pgo::run },
    Task { name: "semver", does: semver::DOES, run: semver::run },
    Task { name: "sim", does: sim::DOES, run: sim::run },
    Task { name: "test", does: test::DOES, run: test::run },
    Task { name: "tidy", does: tidy::DOES, run: tidy::run },
];

fn main() -> ExitCode {
    let arguments: Vec<String> = env::args().skip(1).collect();
    if let Some((name, rest)) = arguments.split_first()
        && let Some(task) = TASKS.iter().find(|task| task.name == name)
    {
        let Err(error) = (task.run)(rest) else { return ExitCode::SUCCESS };
        eprintln!("{name}: {error}");
        return ExitCode::FAILURE;
    }
    eprintln!("usage: cargo xtask <task> [arguments]\n");
    for Task { name, does, .. } in TASKS {
        eprintln!("  {name:11} {does}");
    }
    ExitCode::from(2)
}
