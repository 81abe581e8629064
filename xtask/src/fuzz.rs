//! `cargo xtask fuzz`: runs the targets of the `fuzz` crate with libFuzzer, one on each core.
//!
//! The corpus stays in the target directory, so the next run continues where this one stopped.

use std::fs::File;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::{iter, thread};

use crate::build::{
    cargo, install, io_error, output, read, run_command, target, usage, workspace_root,
};
use crate::sanitizer;
use crate::scratch::ScratchDir;

pub(crate) const SUMMARY: &str =
    "fuzz the parsers, guided by coverage: [TARGET]… [--minutes N] [--sanitizer]";

const USAGE: &str = "fuzz [TARGET]… [--minutes N] [--sanitizer]";
const BINARY: &str = "etcdd-fuzz";

/// An input that takes this many seconds counts as an infinite loop, even on a busy machine.
const TIMEOUT_S: u32 = 30;

struct FuzzOptions<'a> {
    /// The targets to run, or none for all.
    targets: Vec<&'a str>,
    seconds_per_target: u32,
    has_sanitizer: bool,
}

pub(crate) fn run(arguments: &[String]) -> Result<(), String> {
    fuzz_targets(parse_options(arguments).unwrap_or_else(|| usage(USAGE)))
}

/// Fuzzes each target under AddressSanitizer, for as long as a suite can afford.
pub(crate) fn briefly_with_sanitizer() -> Result<(), String> {
    fuzz_targets(FuzzOptions { targets: Vec::new(), seconds_per_target: 20, has_sanitizer: true })
}

fn parse_options(arguments: &[String]) -> Option<FuzzOptions<'_>> {
    let mut targets = Vec::new();
    let mut minutes = 10.0;
    let mut has_sanitizer = false;
    let mut words = arguments.iter().flat_map(|argument| argument.splitn(2, '='));
    while let Some(word) = words.next() {
        match word {
            "--minutes" => minutes = words.next()?.parse().ok()?,
            "--sanitizer" => has_sanitizer = true,
            _ if word.starts_with('-') => return None,
            name => targets.push(name),
        }
    }
    let seconds_per_target = f64::ceil(minutes * 60.0) as u32;
    // libFuzzer would treat 0 seconds as no limit.
    (seconds_per_target > 0).then_some(FuzzOptions { targets, seconds_per_target, has_sanitizer })
}

fn fuzz_targets(options: FuzzOptions<'_>) -> Result<(), String> {
    let binary = if options.has_sanitizer { build_with_sanitizer()? } else { build()? };
    let corpus_dir = target()?.join("fuzz");
    let names = output(Command::new(&binary).env("ETCDD_FUZZ_SEEDS", &corpus_dir))?;
    let names: Vec<&str> = names.lines().collect();
    if let Some(unknown) = options.targets.iter().find(|name| !names.contains(name)) {
        return Err(format!("there is no target {unknown}: choose one of {}", names.join(", ")));
    }
    let names = if options.targets.is_empty() { names } else { options.targets };
    println!("fuzzing {} targets for {} s each", names.len(), options.seconds_per_target);
    let next = AtomicUsize::new(0);
    let scratch = ScratchDir::new();
    let work = || {
        let names = iter::from_fn(|| names.get(next.fetch_add(1, Ordering::Relaxed)));
        let failures = names.filter_map(|name| {
            let mut fuzzer = Command::new(&binary);
            fuzzer.envs(scratch.iter().map(|scratch| ("TMPDIR", scratch.path())));
            fuzzer.arg(format!("-max_total_time={}", options.seconds_per_target));
            fuzz(fuzzer, &corpus_dir, name).err()
        });
        Vec::from_iter(failures)
    };
    let failures: Vec<_> = thread::scope(|scope| {
        let cores = thread::available_parallelism().map_or(1, usize::from);
        let workers = Vec::from_iter((0..cores).map(|_| scope.spawn(work)));
        workers.into_iter().flat_map(|worker| worker.join().expect("it does not panic")).collect()
    });
    if failures.is_empty() { Ok(()) } else { Err(failures.join("\n")) }
}

fn build() -> Result<PathBuf, String> {
    let mut build = cargo("build --package=etcdd-fuzz");
    build.args(["--features=etcdd-fuzz/libfuzzer", "--bin", BINARY]);
    run_command(build.env("RUSTC_WORKSPACE_WRAPPER", workspace_root().join(".cargo/instrument")))?;
    Ok(target()?.join("debug").join(BINARY))
}

fn build_with_sanitizer() -> Result<PathBuf, String> {
    install("compilers")?;
    // Including a test target gives the libraries the same features as in `sanitizer::test`.
    run_command(&mut sanitizer::command(&format!("build --bin={BINARY} --test=parsers"))?)?;
    Ok(sanitizer::binary_dir()?.join(BINARY))
}

/// Runs one target, and prints how many inputs it has tried. Its log stays next to its corpus.
fn fuzz(mut fuzzer: Command, corpus_dir: &Path, name: &str) -> Result<(), String> {
    let inputs = corpus_dir.join(name);
    let log = corpus_dir.join(format!("{name}-log"));
    fuzzer.env("ETCDD_FUZZ_TARGET", name).arg(&inputs);
    fuzzer
        .args([format!("-artifact_prefix={}.", inputs.display()), format!("-timeout={TIMEOUT_S}")]);
    fuzzer.args(["-verbosity=0", "-print_funcs=0", "-print_final_stats=1"]);
    fuzzer.stderr(File::create(&log).map_err(|error| io_error("creating", &log, &error))?);
    let result = run_command(&mut fuzzer);
    let printed = read(&log)?;
    if result.is_err() {
        let binary = fuzzer.get_program().display();
        let inputs = inputs.display();
        return Err(format!("{printed}to repeat it: ETCDD_FUZZ_TARGET={name} {binary} {inputs}.*"));
    }
    let count =
        printed.lines().find_map(|line| line.strip_prefix("stat::number_of_executed_units:"));
    println!("{name}: {} inputs", count.ok_or(format!("{name} has no statistics"))?.trim());
    Ok(())
}
