//! Checks the workspace's dependencies with `cargo-deny`, against the rules in `deny.toml`.

use std::process::Command;

use crate::build::{install, run_command, usage};

pub(crate) const SUMMARY: &str = "check the dependencies against the RustSec database";

/// `cargo xtask advisories`. It is in no suite, because it downloads the database, and its result
/// changes without a change to the code.
pub(crate) fn check_advisories(arguments: &[String]) -> Result<(), String> {
    if !arguments.is_empty() {
        usage("advisories");
    }
    install("linters")?;
    check(&["advisories"])
}

pub(crate) fn check(checks: &[&str]) -> Result<(), String> {
    let mut deny = Command::new(harness::tools_dir().join("cargo-deny/bin/cargo-deny"));
    run_command(deny.args(["--locked", "--workspace", "--log-level=error", "check"]).args(checks))
}
