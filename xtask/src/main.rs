//! The development tasks of this workspace: `cargo xtask <task>`.
//!
//! Each task is a module with a `run` function, and has an entry in [`TASKS`].

mod bench;
mod build;
mod dependencies;
mod dist;
mod features;
mod fuzz;
mod image;
mod integration;
mod mutants;
mod nemesis;
mod packages;
mod pgo;
mod protos;
mod sanitizer;
mod scratch;
mod selection;
mod sim;
mod test;
mod tidy;

use std::{env, process::ExitCode};

struct Task {
    name: &'static str,
    /// The description that the usage text shows.
    summary: &'static str,
    run: fn(&[String]) -> Result<(), String>,
}

const TASKS: [Task; 16] = [
    Task {
        name: "advisories",
        summary: dependencies::SUMMARY,
        run: dependencies::check_advisories,
    },
    Task { name: "bench", summary: bench::SUMMARY, run: bench::run },
    Task { name: "dist", summary: dist::SUMMARY, run: dist::run },
    Task { name: "features", summary: features::SUMMARY, run: features::run },
    Task { name: "fuzz", summary: fuzz::SUMMARY, run: fuzz::run },
    Task { name: "image", summary: image::SUMMARY, run: image::run },
    Task { name: "integration", summary: integration::SUMMARY, run: integration::run },
    Task { name: "licenses", summary: dist::licenses::SUMMARY, run: dist::licenses::run },
    Task { name: "mutants", summary: mutants::SUMMARY, run: mutants::run },
    Task { name: "nemesis", summary: nemesis::SUMMARY, run: nemesis::run },
    Task { name: "packages", summary: packages::SUMMARY, run: packages::run },
    Task { name: "pgo", summary: pgo::SUMMARY, run: pgo::run },
    Task { name: "protos", summary: protos::SUMMARY, run: protos::run },
    Task { name: "sim", summary: sim::SUMMARY, run: sim::run },
    Task { name: "test", summary: test::SUMMARY, run: test::run },
    Task { name: "tidy", summary: tidy::SUMMARY, run: tidy::run },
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
    for Task { name, summary, .. } in TASKS {
        eprintln!("  {name:11} {summary}");
    }
    ExitCode::from(2)
}
