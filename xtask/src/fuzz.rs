//! `cargo xtask fuzz`: runs the targets of the `fuzz` crate with libFuzzer, one after another.
//!
//! The corpus stays in the target directory, so the next run continues where this one stopped.

use std::path::Path;
use std::process::Command;

use crate::build::{cargo, output, run_command, target, usage, workspace_root};

pub(crate) const SUMMARY: &str = "fuzz the parsers, guided by coverage: [TARGET] [--minutes N]";

const USAGE: &str = "fuzz [TARGET] [--minutes N]";
const BINARY: &str = "etcdd-fuzz";

/// An input that takes this many seconds counts as an infinite loop, even on a busy machine.
const TIMEOUT_S: u32 = 30;

pub(crate) fn run(arguments: &[String]) -> Result<(), String> {
    let (chosen, seconds) = parse_options(arguments).unwrap_or_else(|| usage(USAGE));
    let mut build = cargo("build --package=etcdd-fuzz");
    build.args(["--features=etcdd-fuzz/libfuzzer", "--bin", BINARY]);
    run_command(build.env("RUSTC_WORKSPACE_WRAPPER", workspace_root().join(".cargo/instrument")))?;
    let target = target()?;
    let (binary, corpus_dir) = (target.join("debug").join(BINARY), target.join("fuzz"));
    let names = output(Command::new(&binary).env("ETCDD_FUZZ_SEEDS", &corpus_dir))?;
    let names: Vec<&str> = names.lines().collect();
    if let Some(unknown) = chosen.filter(|name| !names.contains(name)) {
        return Err(format!("there is no target {unknown}: choose one of {}", names.join(", ")));
    }
    let names = chosen.map_or(names, |name| vec![name]).into_iter();
    let failures: Vec<_> =
        names.filter_map(|name| fuzz(&binary, &corpus_dir, name, seconds).err()).collect();
    if failures.is_empty() { Ok(()) } else { Err(failures.join("\n")) }
}

/// Returns the selected target, if any, and the number of seconds per target.
fn parse_options(arguments: &[String]) -> Option<(Option<&str>, u32)> {
    let (mut chosen, mut minutes) = (None, 10.0);
    let mut words = arguments.iter().flat_map(|argument| argument.splitn(2, '='));
    while let Some(word) = words.next() {
        match word {
            "--minutes" => minutes = words.next()?.parse().ok()?,
            _ if word.starts_with('-') || chosen.is_some() => return None,
            name => chosen = Some(name),
        }
    }
    // libFuzzer would treat 0 seconds as no limit.
    (minutes > 0.0).then_some((chosen, f64::ceil(minutes * 60.0) as u32))
}

fn fuzz(binary: &Path, corpus_dir: &Path, name: &str, seconds: u32) -> Result<(), String> {
    println!("fuzzing {name} for {seconds} s");
    let inputs = corpus_dir.join(name);
    let mut fuzzer = Command::new(binary);
    fuzzer.env("ETCDD_FUZZ_TARGET", name).arg(&inputs);
    let (binary, inputs) = (binary.display(), inputs.display());
    fuzzer.args([format!("-max_total_time={seconds}"), format!("-timeout={TIMEOUT_S}")]);
    fuzzer.arg(format!("-artifact_prefix={inputs}."));
    fuzzer.args(["-verbosity=0", "-print_funcs=0", "-print_final_stats=1"]);
    run_command(&mut fuzzer).map_err(|error| {
        format!("{error}; to repeat it: ETCDD_FUZZ_TARGET={name} {binary} {inputs}.*")
    })
}
