//! `cargo xtask mutants`: measures how many small bugs the tests of the core crates detect.
//!
//! `cargo-mutants` lists the possible mutants, and a seed draws a sample of them. Each mutant first
//! meets the tests of its own crate. If it survives, it meets those of the crates that build on it.
//! The simulator and the black-box suites would take minutes for each mutant. They do not run, so
//! the result is a lower bound.

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;
use std::process::Command;

use crate::build::{
    git, install, io_error, output, read, recreate_dir, target, usage, workspace_root, write,
};
use crate::scratch::ScratchDir;

pub(crate) const SUMMARY: &str =
    "measure which bugs the core's tests miss: [--seed N] [--count N] [--only FILE]";

const USAGE: &str = "mutants [--seed N] [--count N] [--only FILE]";

/// The directory of each mutated crate, its package, and the packages that also test it.
const CRATES: [(&str, &str, &[&str]); 7] = [
    ("crates/core/auth/", "etcdd-auth", &["etcdd-state"]),
    ("crates/core/lease/", "etcdd-lease", &["etcdd-state"]),
    ("crates/core/watch/", "etcdd-watch", &["etcdd-machine-etcd"]),
    ("crates/consensus/raft/", "etcdd-raft", &["etcdd-node"]),
    ("crates/core/mvcc/", "etcdd-mvcc", &["etcdd-state"]),
    ("crates/raftlog/wal/", "etcdd-raftlog-wal", &["etcdd-datadir"]),
    ("crates/backend/lsm/", "etcdd-backend-lsm", &["etcdd-datadir"]),
];

/// Files of those crates that only tests use.
const TEST_SUPPORT: [&str; 4] = ["fuzzing.rs", "tests.rs", "simulated.rs", "**/simulated/*"];

/// A mutant can allocate without end. With this limit, its test fails instead of the machine. The
/// environment variable lets the test harness accept unstable options.
const TEST_RUNNER: &str = "prlimit --data=8000000000 env RUSTC_BOOTSTRAP=1";

struct MutantOptions<'a> {
    seed: u64,
    count: usize,
    /// A file that lists the mutants to run instead of a sample, such as the survivors of a run.
    only: Option<&'a str>,
}

/// The mutants that compile, by their result.
#[derive(Default)]
struct MutantResults {
    detected: usize,
    /// How many of the detected mutants made a test hang. A busy machine can inflate this.
    timeouts: usize,
    survivors: Vec<String>,
}

pub(crate) fn run(arguments: &[String]) -> Result<(), String> {
    let options = parse_options(arguments).unwrap_or_else(|| usage(USAGE));
    install("cargo-mutants")?;
    let dir = target()?.join("mutants");
    copy_sources(&dir.join("sources"))?;
    let sample = draw_sample(&dir, &options)?;
    write(&dir.join("sample"), &Vec::from_iter(sample.iter().cloned()).join("\n"))?;
    let mut total = MutantResults::default();
    let mut report = String::new();
    for (prefix, package, dependents) in CRATES {
        let mutants =
            Vec::from_iter(sample.iter().filter(|name| name.starts_with(prefix)).cloned());
        let own = test_mutants(&dir, package, &[package], &mutants)?;
        let MutantResults { detected, timeouts, survivors } =
            test_mutants(&dir, package, dependents, &own.survivors)?;
        let detected = own.detected + detected;
        let count = own.detected + own.survivors.len();
        report += &format!("{package}: {detected} of {count}, {} by its own tests\n", own.detected);
        total.detected += detected;
        total.timeouts += own.timeouts + timeouts;
        total.survivors.extend(survivors);
    }
    let survivors = total.survivors.join("\n");
    let path = dir.join("survivors");
    write(&path, &survivors)?;
    println!(
        "\nThese mutants survived, and are listed in {}:\n{survivors}\n\n{report}",
        path.display()
    );
    let compiled = total.detected + total.survivors.len();
    println!(
        "The tests detect {} of {compiled} mutants, {} of them by a timeout. {} do not compile.",
        total.detected,
        total.timeouts,
        sample.len() - compiled
    );
    Ok(())
}

fn parse_options(arguments: &[String]) -> Option<MutantOptions<'_>> {
    let mut options = MutantOptions { seed: 1, count: 120, only: None };
    let mut words = arguments.iter().flat_map(|argument| argument.splitn(2, '='));
    while let Some(word) = words.next() {
        match word {
            "--seed" => options.seed = words.next()?.parse().ok()?,
            "--count" => options.count = words.next()?.parse().ok()?,
            "--only" => options.only = Some(words.next()?),
            _ => return None,
        }
    }
    Some(options)
}

/// Copies the workspace, so that an interrupted run cannot leave a mutant in it.
fn copy_sources(into: &Path) -> Result<(), String> {
    recreate_dir(into)?;
    let files = git(&["ls-files", "--cached", "--others", "--exclude-standard"])?;
    for file in files.ok_or("this needs a Git checkout")?.lines() {
        let from = workspace_root().join(file);
        let to = into.join(file);
        fs::create_dir_all(to.parent().unwrap_or(into))
            .and_then(|()| fs::copy(&from, &to))
            .map_err(|error| io_error("copying", &from, &error))?;
    }
    Ok(())
}

/// Returns the names of the mutants to run, such as `FILE:LINE:COLUMN: replace < with <= in NAME`.
fn draw_sample(dir: &Path, options: &MutantOptions<'_>) -> Result<BTreeSet<String>, String> {
    let mut list = cargo_mutants(dir);
    list.args(CRATES.map(|(_, package, _)| format!("--package={package}")));
    let listed =
        output(list.args(TEST_SUPPORT.map(|files| format!("--exclude={files}"))).arg("--list"))?;
    let mut mutants = Vec::from_iter(listed.lines());
    if let Some(file) = options.only {
        let chosen = read(Path::new(file))?;
        if let Some(unknown) = chosen.lines().find(|name| !mutants.contains(name)) {
            return Err(format!("{file} lists a mutant that the code does not have: {unknown}"));
        }
        return Ok(chosen.lines().map(String::from).collect());
    }
    println!("drawing {} of {} mutants with seed {}", options.count, mutants.len(), options.seed);
    mutants.sort_unstable();
    fastrand::Rng::with_seed(options.seed).shuffle(&mut mutants);
    Ok(mutants.into_iter().take(options.count).map(String::from).collect())
}

/// Runs the tests of `test_packages` on these mutants of `package`.
fn test_mutants(
    dir: &Path,
    package: &str,
    test_packages: &[&str],
    mutants: &[String],
) -> Result<MutantResults, String> {
    if mutants.is_empty() {
        return Ok(MutantResults::default());
    }
    let mut command = cargo_mutants(dir);
    let scratch = ScratchDir::new();
    let logs = dir.join(format!("{package}-by-{}", test_packages[0]));
    command.envs(scratch.iter().map(|scratch| ("TMPDIR", scratch.path())));
    command.args(["--in-place", "--package", package, "--output"]).arg(&logs);
    // `--test-package` alone does not apply to the run without a mutant, which proves that the
    // tests pass and sets their timeout.
    for name in test_packages {
        command.args([format!("--test-package={name}"), format!("--cargo-arg=--package={name}")]);
    }
    command.args(mutants.iter().map(|name| format!("--re=^{}$", escape_regex(name))));
    // `cargo-mutants` does not apply those patterns to mutants that delete a field. This avoids
    // most of them, and the results of the rest are ignored below.
    command.args(
        mutants
            .iter()
            .filter_map(|name| name.split_once(':'))
            .map(|(file, _)| format!("--file={file}")),
    );
    // One failed test is enough. The test harness accepts this flag only as an unstable option.
    command.args(["--", "--tests", "--", "-Zunstable-options", "--fail-fast"]);
    let status = command.status().map_err(|error| format!("cargo-mutants: {error}"))?;
    // 2 means that a mutant has survived, and 3 that one has timed out.
    if !matches!(status.code(), Some(0 | 2 | 3)) {
        return Err(format!("cargo-mutants: {status}; its logs are in {}", logs.display()));
    }
    let listed_in = |file: &str| {
        let names = read(&logs.join("mutants.out").join(file))?;
        Ok::<_, String>(Vec::from_iter(
            mutants.iter().filter(|it| names.lines().any(|name| name == *it)).cloned(),
        ))
    };
    let timeouts = listed_in("timeout.txt")?.len();
    let detected = listed_in("caught.txt")?.len() + timeouts;
    let survivors = listed_in("missed.txt")?;
    if detected + survivors.len() + listed_in("unviable.txt")?.len() != mutants.len() {
        return Err(format!("cargo-mutants has not run every mutant: see {}", logs.display()));
    }
    Ok(MutantResults { detected, timeouts, survivors })
}

fn cargo_mutants(dir: &Path) -> Command {
    let mut command = Command::new(harness::tools_dir().join("cargo-mutants/bin/cargo-mutants"));
    command.args(["mutants", "--cap-lints=true"]).current_dir(dir.join("sources"));
    command.env("CARGO_TARGET_DIR", dir.join("target")).env("CARGO_INCREMENTAL", "1");
    let architecture = std::env::consts::ARCH.to_uppercase();
    command.env(format!("CARGO_TARGET_{architecture}_UNKNOWN_LINUX_GNU_RUNNER"), TEST_RUNNER);
    command
}

fn escape_regex(text: &str) -> String {
    let escape = |character: char| match character {
        ' ' | '0'..='9' | 'A'..='Z' | 'a'..='z' => character.to_string(),
        _ => format!("\\x{{{:x}}}", u32::from(character)),
    };
    text.chars().map(escape).collect()
}
