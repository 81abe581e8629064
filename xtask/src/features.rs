//! `cargo xtask features`: checks that the programs compile with each feature alone, with the
//! default ones, with none and with all.
//!
//! This task also checks that no package of the workspace adds parts to the defaults.

use std::process::Command;

use cargo_metadata::{DependencyKind, Package};

use crate::build::{finish, metadata};

pub(crate) const DOES: &str =
    "check that the programs compile with each part alone, with none and with all";

const PROGRAMS: [&str; 3] = ["etcdd", "etcdd-etcdutl", "etcdd-etcdctl"];
/// The libraries in which the features of the programs compile the parts in.
const LIBRARIES: [&str; 2] = ["etcdd-server", "etcdd-datadir"];

pub(crate) fn run(_: &[String]) -> Result<(), String> {
    let packages = metadata()?.packages;
    if let Some(package) = packages.iter().find(|package| adds_parts(package)) {
        return Err(format!(
            "{} enables features of {}, which adds parts to every server that is built with it: \
             remove these features from its dependencies",
            package.name,
            LIBRARIES.join(" or ")
        ));
    }
    for program in PROGRAMS {
        clippy(program, "no features", &[])?;
        for feature in features(&packages, program) {
            clippy(program, &format!("{feature} alone"), &["--features", feature])?;
        }
        clippy(program, "all features", &["--all-features"])?;
    }
    Ok(())
}

/// Whether a package enables parts by its dependencies.
///
/// If a build names no package, Cargo combines the features that all packages of the workspace
/// enable, except in their dev-dependencies. So `cargo run --bin etcdd` would compile all these
/// parts, including the C++ code of RocksDB.
fn adds_parts(package: &Package) -> bool {
    package.dependencies.iter().any(|dependency| {
        let is_always = dependency.kind != DependencyKind::Development;
        LIBRARIES.contains(&dependency.name.as_str())
            && is_always
            && !dependency.features.is_empty()
    })
}

/// The features of a program that are checked alone.
fn features<'a>(packages: &'a [Package], program: &str) -> Vec<&'a str> {
    let package = packages.iter().find(|package| *package.name == *program);
    let names = package.into_iter().flat_map(|package| package.features.keys());
    names.map(String::as_str).filter(|name| !matches!(*name, "parts" | "parts-in-rust")).collect()
}

/// Runs clippy with the features that `flags` choose and `choice` describes. It also reports code
/// that they leave unused.
fn clippy(program: &str, choice: &str, flags: &[&str]) -> Result<(), String> {
    let mut command = Command::new(env!("CARGO"));
    command.args(["clippy", "--quiet", "--package", program, "--no-default-features"]);
    command.args(["--config", ".cargo/no-cxx.toml"]).args(flags).args(["--", "-D", "warnings"]);
    finish(&mut command).map_err(|error| format!("{program} with {choice}: {error}"))?;
    println!("{program} with {choice}: ok");
    Ok(())
}
