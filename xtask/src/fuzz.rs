//! `cargo xtask fuzz`: runs the targets of the crate `fuzz` with libFuzzer, one after the other.
//!
//! The inputs that reach new code stay in the target directory, so the next run continues there.

use std::path::Path;
use std::process::Command;

use crate::build::{cargo, finish, output, target, top, usage};

pub(crate) const DOES: &str = "fuzz the parsers, guided by coverage: [TARGET] [--minutes N]";

const USAGE: &str = "fuzz [TARGET] [--minutes N]";
const PROGRAM: &str = "etcdd-fuzz";

/// An input that takes this many seconds counts as an endless loop, even on a busy machine.
const TIMEOUT_S: u32 = 30;

pub(crate) fn run(arguments: &[String]) -> Result<(), String> {
    let (chosen, seconds) = options(arguments).unwrap_or_else(|| usage(USAGE));
    let mut build = cargo("build --package=etcdd-fuzz");
    build.args(["--features=etcdd-fuzz/libfuzzer", "--bin", PROGRAM]);
    finish(build.env("RUSTC_WORKSPACE_WRAPPER", top().join(".cargo/instrument")))?;
    let target = target()?;
    let (program, folder) = (target.join("debug").join(PROGRAM), target.join("fuzz"));
    let names = output(Command::new(&program).env("ETCDD_FUZZ_SEEDS", &folder))?;
    let names: Vec<&str> = names.lines().collect();
    if let Some(unknown) = chosen.filter(|name| !names.contains(name)) {
        return Err(format!("there is no target {unknown}: choose one of {}", names.join(", ")));
    }
    let names = chosen.map_or(names, |name| vec![name]).into_iter();
    let failures: Vec<_> =
        names.filter_map(|name| fuzz(&program, &folder, name, seconds).err()).collect();
    if failures.is_empty() { Ok(()) } else { Err(failures.join("\n")) }
}

/// The chosen target, and the seconds for each target.
fn options(arguments: &[String]) -> Option<(Option<&str>, u32)> {
    let (mut chosen, mut minutes) = (None, 10.0);
    let mut words = arguments.iter().flat_map(|argument| argument.splitn(2, '='));
    while let Some(word) = words.next() {
        match word {
            "--minutes" => minutes = words.next()?.parse().ok()?,
            _ if word.starts_with('-') || chosen.is_some() => return None,
            name => chosen = Some(name),
        }
    }
    // For libFuzzer, 0 seconds mean no limit.
    (minutes > 0.0).then_some((chosen, f64::ceil(minutes * 60.0) as u32))
}

fn fuzz(program: &Path, folder: &Path, name: &str, seconds: u32) -> Result<(), String> {
    println!("fuzzing {name} for {seconds} s");
    let inputs = folder.join(name);
    let mut fuzzer = Command::new(program);
    fuzzer.env("ETCDD_FUZZ_TARGET", name).arg(&inputs);
    let (program, inputs) = (program.display(), inputs.display());
    fuzzer.args([format!("-max_total_time={seconds}"), format!("-timeout={TIMEOUT_S}")]);
    fuzzer.arg(format!("-artifact_prefix={inputs}."));
    fuzzer.args(["-verbosity=0", "-print_funcs=0", "-print_final_stats=1"]);
    finish(&mut fuzzer).map_err(|error| {
        format!("{error}; to repeat it: ETCDD_FUZZ_TARGET={name} {program} {inputs}.*")
    })
}
