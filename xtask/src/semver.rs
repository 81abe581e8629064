//! `cargo xtask semver`: checks that programs written against the last release still compile.
//!
//! ```text
//!   sources ──► rustdoc's JSON ──► Index ──► describe ──► Listing ──► breaks ◄── released.txt
//! ```
//!
//! A listing contains the facts on which a program can rely, for each item of the offered crates
//! and each type that these items mention. A break is a fact of the release that is missing.
//!
//! Some released items belong to internal crates. Those crates must hide their new items from the
//! documentation, which keeps them out of the listing, and so out of the next release's promise.
//!
//! `cargo-semver-checks` is not used, because it does not follow re-exports into other crates or
//! compare the types of fields and results.

mod describe;
mod index;
mod listing;
mod syntax;
#[cfg(test)]
mod tests;

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;
use std::process::Command;

use cargo_metadata::{Dependency, DependencyKind, MetadataCommand, Package};
use rustdoc_types::{Crate, FORMAT_VERSION};

use self::{index::Index, listing::Listing};
use crate::build::{cargo, finish, target, top};

pub(crate) const DOES: &str =
    "find breaks of the released Rust API; or: list COMMIT, compare OLD_COMMIT NEW_COMMIT";

/// The crates that the documentation offers to other programs. One that [`RELEASED`] does not list
/// can change until the next release.
const OFFERED: [&str; 17] = [
    "backend",
    "client",
    "consensus",
    "files",
    "journal",
    "layers",
    "machine",
    "member",
    "mvcc",
    "proto",
    "raftlog",
    "replica",
    "server",
    "services",
    "tls",
    "transport",
    "units",
];

/// Offered crates that are documented without their features, because some parts need a C++
/// compiler. Parts add no items, and `server` turns on the front ends of `member`.
const WITH_PARTS: [&str; 3] = ["files", "member", "server"];

/// The output of `cargo xtask semver list` for the last release. A shallow clone lacks its commit.
const RELEASED: &str = include_str!("semver/released.txt");

pub(crate) fn run(arguments: &[String]) -> Result<(), String> {
    let arguments: Vec<&str> = arguments.iter().map(String::as_str).collect();
    let list = |commit| list_commit(commit, &Listing::default());
    match arguments[..] {
        [] => check(),
        ["list", commit] => list(commit).map(|api| print!("# The API of {commit}.\n{api}")),
        ["compare", old, new] => list(old).and_then(|old| compare(&old, &list_commit(new, &old)?)),
        _ => Err(format!("usage: cargo xtask semver: {DOES}")),
    }
}

fn check() -> Result<(), String> {
    let released = Listing::parse(RELEASED);
    let present = list_sources(top(), &target()?, &released)?;
    compare(&released, &present)?;
    let leaks = present.leaks(&released, &OFFERED);
    if leaks.is_empty() {
        return Ok(());
    }
    let advice = "Mark the additions `#[doc(hidden)]`, or export them from an offered crate";
    Err(format!(
        "{}\n{} items of internal crates have grown. {advice}",
        leaks.join("\n"),
        leaks.len()
    ))
}

fn compare(old: &Listing, new: &Listing) -> Result<(), String> {
    let breaks = new.breaks(old);
    if breaks.is_empty() {
        println!("no breaks in {} released items", old.len());
        return Ok(());
    }
    let advice = "CONTRIBUTING.md says how to extend them without a break";
    Err(format!("{}\n{} released items have changed. {advice}", breaks.join("\n"), breaks.len()))
}

fn list_commit(commit: &str, released: &Listing) -> Result<Listing, String> {
    let sources = tempfile::tempdir().map_err(|error| error.to_string())?;
    let archive = sources.path().join("sources.tar");
    finish(Command::new("git").args(["archive", commit, "--output"]).arg(&archive))?;
    // Cargo recognizes changed sources only by their times. So the files get the current time,
    // and their build products are kept apart from those of the working tree.
    finish(Command::new("tar").arg("-xmf").arg(&archive).arg("-C").arg(sources.path()))?;
    list_sources(sources.path(), &target()?.join("commits"), released)
}

/// Lists the API of a workspace. An item with several names gets the one that it has in `released`.
fn list_sources(root: &Path, target: &Path, released: &Listing) -> Result<Listing, String> {
    let metadata = MetadataCommand::new().current_dir(root).no_deps().exec();
    let packages = metadata.map_err(|error| error.to_string())?.packages;
    let packages = offered_with_dependencies(&packages);
    let crates = document(root, target, &packages)?;
    let index = Index::new(&crates, &OFFERED, released);
    let (mut listing, libraries) = describe::describe(&index);
    for package in packages {
        describe_manifest(package, &libraries, &mut listing);
    }
    Ok(listing)
}

fn crate_name(package: &Package) -> &str {
    package.name.trim_start_matches("etcdd-")
}

fn is_offered(package: &Package) -> bool {
    OFFERED.contains(&crate_name(package))
}

/// `planted` compiles bugs in, and is only for the simulator. `fuzzing` opens private parsers.
fn offered_features(package: &Package) -> impl Iterator<Item = &String> {
    let is_internal = |feature: &str| ["fuzzing", "planted"].contains(&feature);
    package.features.keys().filter(move |feature| is_offered(package) && !is_internal(feature))
}

fn required_dependencies(package: &Package) -> impl Iterator<Item = &Dependency> {
    package.dependencies.iter().filter(|used| used.kind == DependencyKind::Normal && !used.optional)
}

fn offered_with_dependencies(all: &[Package]) -> Vec<&Package> {
    let mut found = Vec::new();
    let mut waiting: Vec<&Package> = all.iter().filter(|package| is_offered(package)).collect();
    while let Some(package) = waiting.pop() {
        if !found.contains(&package) {
            found.push(package);
            for used in required_dependencies(package) {
                waiting.extend(all.iter().find(|other| *other.name == used.name));
            }
        }
    }
    found
}

/// Runs rustdoc on the packages, and reads its output.
fn document(root: &Path, target: &Path, packages: &[&Package]) -> Result<Vec<Crate>, String> {
    let cargo = |task: &str| {
        let mut cargo = cargo(task);
        cargo.args(["--quiet", "--manifest-path"]).arg(root.join("Cargo.toml"));
        cargo.env("CARGO_TARGET_DIR", target).env("RUSTDOC", top().join(".cargo/rustdoc-json"));
        cargo
    };
    // Cargo does not run rustdoc if its HTML pages are up to date.
    finish(cargo("clean").arg("--doc"))?;
    let mut doc = cargo("doc");
    doc.args(["--no-deps", "--no-default-features", "--locked"]);
    for package in packages {
        doc.args(["--package", &package.name]);
        if !WITH_PARTS.contains(&crate_name(package)) {
            let features = offered_features(package);
            doc.args(features.map(|feature| format!("--features={}/{feature}", package.name)));
        }
    }
    finish(&mut doc)?;
    let file = |package| target.join(format!("doc/{}.json", crate_name(package).replace('-', "_")));
    packages.iter().map(|package| read(&file(package))).collect()
}

fn read(file: &Path) -> Result<Crate, String> {
    let json = fs::read(file).map_err(|error| format!("{}: {error}", file.display()))?;
    serde_json::from_slice(&json).map_err(|error| {
        let advice = format!("if its format is not {FORMAT_VERSION}, update `rustdoc-types`");
        format!("{}: {error}; {advice}", file.display())
    })
}

/// Adds the features of a package, and the versions of the `libraries` that it exposes.
fn describe_manifest(package: &Package, libraries: &BTreeSet<(&str, &str)>, api: &mut Listing) {
    let name = crate_name(package);
    for feature in offered_features(package) {
        api.add(name, format!("feature {feature}"));
        let mut enabled = package.features[feature].clone();
        while let Some(other) = enabled.pop() {
            if let Some(further) = package.features.get(&other) {
                api.add(name, format!("feature {feature} enables {other}"));
                enabled.extend_from_slice(further);
            }
        }
    }
    for used in package.dependencies.iter().filter(|used| used.kind == DependencyKind::Normal) {
        let library = used.name.replace('-', "_");
        let Some(version) = used.req.comparators.first() else { continue };
        if libraries.contains(&(name, &library)) {
            match version.major {
                0 => api.add(&library, format!("version 0.{}", version.minor.unwrap_or(0))),
                major => api.add(&library, format!("version {major}")),
            }
        }
        // A program that uses a re-exported library does not choose its features.
        let path = format!("{name}::{library}");
        if api.contains(&path, &format!("= {library}")) {
            let default = used.uses_default_features.then_some("default");
            for feature in used.features.iter().map(String::as_str).chain(default) {
                api.add(&path, format!("feature {feature}"));
            }
        }
    }
}
