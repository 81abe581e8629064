//! Tests compatibility with the last release, for the scripts and monitoring that depend on it.
//!
//! The baseline files in `released/` record that release's flags with their defaults, its routes,
//! its metrics, and the output and exit codes of etcdd's own commands. New flags, routes and
//! metrics may be added. `CONTRIBUTING.md` explains how to record a release.

mod commands;
mod interfaces;

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::{env, fs};

use integration::{WAIT_MAX, eventually};

fn baseline_path(name: &str) -> PathBuf {
    PathBuf::from(format!("{}/tests/blackbox/released/{name}.txt", env!("CARGO_MANIFEST_DIR")))
}

fn read_baseline(name: &str) -> String {
    fs::read_to_string(baseline_path(name)).expect("the record exists")
}

fn write_baseline(name: &str, text: &str) {
    fs::write(baseline_path(name), text).expect("the record can be written");
}

/// Returns whether this run records new baselines from the binaries under test.
fn is_recording() -> bool {
    env::var_os("ETCDD_RECORD").is_some()
}

/// Waits until `observe` returns every line of the baseline `name`.
#[track_caller]
fn check_lines(name: &str, observe: impl Fn() -> BTreeSet<String>) {
    if is_recording() {
        write_baseline(name, &observe().into_iter().map(|line| line + "\n").collect::<String>());
    }
    let baseline = read_baseline(name);
    assert!(!baseline.is_empty(), "nothing is recorded in {name}");
    eventually(WAIT_MAX, "all lines of the last release", || {
        let present = observe();
        let lost = Vec::from_iter(baseline.lines().filter(|line| !present.contains(*line)));
        lost.is_empty().then_some(()).ok_or(format!("changed or missing:\n{}", lost.join("\n")))
    });
}
