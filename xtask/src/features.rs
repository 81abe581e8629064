//! `cargo xtask features`: checks that the programs compile with each feature alone, with the
//! default ones, with none and with all.
//!
//! This task also checks that no package of the workspace adds parts to the defaults.

use std::process::{Command, ExitCode};

use cargo_metadata::{DependencyKind, MetadataCommand, Package};

use crate::build::{finish, top};

pub(crate) const DOES: &str =
    "check that the programs compile with each part alone, with none and with all";

const PROGRAMS: [&str; 3] = ["etcdd", "etcdd-etcdutl", "etcdd-etcdctl"];
/// The libraries in which the features of the programs compile the parts in.
const LIBRARIES: [&str; 2] = ["etcdd-server", "etcdd-datadir"];

/// The features of one check.
enum Choice<'a> {
    None,
    One(&'a str),
    All,
}

pub(crate) fn run(_: &[String]) -> ExitCode {
    let packages = match MetadataCommand::new().current_dir(top()).no_deps().exec() {
        Ok(metadata) => metadata.packages,
        Err(error) => {
            eprintln!("cargo metadata failed: {error}");
            return ExitCode::FAILURE;
        }
    };
    if let Some(package) = packages.iter().find(|package| adds_parts(package)) {
        eprintln!(
            "{} enables features of {}, which adds parts to every server that is built with it: \
             remove these features from its dependencies",
            package.name,
            LIBRARIES.join(" or ")
        );
        return ExitCode::FAILURE;
    }
    for program in PROGRAMS {
        let features = features(&packages, program);
        let each = features.iter().map(|feature| Choice::One(feature));
        for choice in [Choice::None].into_iter().chain(each).chain([Choice::All]) {
            if let Err(error) = clippy(program, &choice) {
                eprintln!("{program} with {}: {error}", choice.in_words());
                return ExitCode::FAILURE;
            }
            println!("{program} with {}: ok", choice.in_words());
        }
    }
    ExitCode::SUCCESS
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

/// Runs clippy with these features. It also reports code that they leave unused.
fn clippy(program: &str, choice: &Choice<'_>) -> Result<(), String> {
    let mut command = Command::new(env!("CARGO"));
    command.args(["clippy", "--quiet", "--package", program, "--no-default-features"]);
    command.args(["--config", ".cargo/no-cxx.toml"]);
    match choice {
        Choice::None => {}
        Choice::One(feature) => _ = command.args(["--features", feature]),
        Choice::All => _ = command.arg("--all-features"),
    }
    finish(command.args(["--", "-D", "warnings"]))
}

impl Choice<'_> {
    fn in_words(&self) -> String {
        match self {
            Self::None => "no features".to_owned(),
            Self::One(feature) => format!("{feature} alone"),
            Self::All => "all features".to_owned(),
        }
    }
}
