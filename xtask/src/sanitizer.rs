//! Builds and tests with AddressSanitizer.

use std::path::PathBuf;
use std::process::Command;

use crate::build::{cargo, run_command, target, workspace_root};

/// The packages with unsafe code. A test in `tidy` checks that the list is complete.
pub(crate) const PACKAGES: [&str; 5] =
    ["etcdd-allocator", "etcdd-fuzz", "etcdd-identity", "etcdd-profile", "etcdd-tls"];

/// Runs the tests of the packages with unsafe code.
pub(crate) fn test() -> Result<(), String> {
    run_command(&mut command("test --no-fail-fast")?)
}

/// Returns a Cargo command for [`PACKAGES`]. The tests and the fuzzer share one build, so it also
/// has libFuzzer's counters.
pub(crate) fn command(subcommand: &str) -> Result<Command, String> {
    // With an explicit target, build scripts and macros are not instrumented.
    let mut command = cargo(&format!("{subcommand} --target={}", triple()));
    command.args(PACKAGES.map(|package| format!("--package={package}")));
    // The smoke tests of `etcdd` run that code in these binaries.
    command.args(["--package=etcdd", "--package=etcdd-etcdctl", "--package=etcdd-etcdutl"]);
    command.arg("--features=etcdd-fuzz/libfuzzer").env("CARGO_TARGET_DIR", target_dir()?);
    // Stable Rust ships the sanitizer's runtime, but its flag is unstable.
    command.env("RUSTC_BOOTSTRAP", "1").env("RUSTFLAGS", "-Zsanitizer=address");
    command.env("RUSTC_WORKSPACE_WRAPPER", workspace_root().join(".cargo/instrument"));
    // Most of our unsafe code passes buffers to AWS-LC, so its accesses must be checked too.
    command.env("CC", "clang").env("CFLAGS", "-fsanitize=address");
    Ok(command)
}

/// Returns the directory in which [`command`] puts binaries.
pub(crate) fn binary_dir() -> Result<PathBuf, String> {
    Ok(target_dir()?.join(triple()).join("debug"))
}

/// The flags would make Cargo rebuild everything in the usual directory.
fn target_dir() -> Result<PathBuf, String> {
    Ok(target()?.join("sanitizer"))
}

fn triple() -> String {
    format!("{}-unknown-linux-gnu", std::env::consts::ARCH)
}
