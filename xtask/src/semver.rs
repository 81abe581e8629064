//! `cargo xtask semver`: checks that code written against the last release still compiles.
//!
//! ```text
//!   sources ──► rustdoc's JSON ──► Index ──► describe ──► Listing ──► breaks ◄── released.txt
//! ```
//!
//! A listing describes the API as lines of text, called facts, such as a signature or an
//! implemented trait. It covers each item of the public crates, and each type that those items
//! mention. A breaking change is a fact of the release that is now missing.
//!
//! Some released items belong to internal crates. Those crates must mark new items
//! `#[doc(hidden)]`, which keeps them out of the listing, and so out of the next release's stable
//! API.
//!
//! `cargo-semver-checks` is not used, because it neither follows re-exports into other crates nor
//! compares field and return types.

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

use self::{index::ItemIndex, listing::ApiListing};
use crate::build::{cargo, run_command, target, workspace_root};

pub(crate) const SUMMARY: &str =
    "find breaks of the released Rust API; or: list COMMIT, compare OLD_COMMIT NEW_COMMIT";

/// The crates that are documented as public API. A crate that [`RELEASED`] does not list can change
/// until the next release.
const PUBLIC_CRATES: [&str; 17] = [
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

/// Public crates that are documented without their features, because some components need a C++
/// compiler. Components add no items, and `server` enables the front ends of `member`.
const WITH_COMPONENTS: [&str; 3] = ["files", "member", "server"];

/// The output of `cargo xtask semver list` for the last release. It is checked in because a shallow
/// clone lacks the release's commit.
const RELEASED: &str = include_str!("semver/released.txt");

pub(crate) fn run(arguments: &[String]) -> Result<(), String> {
    let arguments: Vec<&str> = arguments.iter().map(String::as_str).collect();
    let list = |commit| list_commit(commit, &ApiListing::default());
    match arguments[..] {
        [] => check(),
        ["list", commit] => list(commit).map(|api| print!("# The API of {commit}.\n{api}")),
        ["compare", old, new] => list(old).and_then(|old| compare(&old, &list_commit(new, &old)?)),
        _ => Err(format!("usage: cargo xtask semver: {SUMMARY}")),
    }
}

fn check() -> Result<(), String> {
    let released = ApiListing::parse(RELEASED);
    let current = list_sources(workspace_root(), &target()?, &released)?;
    compare(&released, &current)?;
    let leaks = current.leaks(&released, &PUBLIC_CRATES);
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

fn compare(old: &ApiListing, new: &ApiListing) -> Result<(), String> {
    let breaks = new.breaking_changes(old);
    if breaks.is_empty() {
        println!("no breaks in {} released items", old.len());
        return Ok(());
    }
    let advice = "CONTRIBUTING.md says how to extend them without a break";
    Err(format!("{}\n{} released items have changed. {advice}", breaks.join("\n"), breaks.len()))
}

fn list_commit(commit: &str, released: &ApiListing) -> Result<ApiListing, String> {
    let sources = tempfile::tempdir().map_err(|error| error.to_string())?;
    let archive = sources.path().join("sources.tar");
    run_command(Command::new("git").args(["archive", commit, "--output"]).arg(&archive))?;
    // Cargo detects changed sources only by modification time. So the files get the current time,
    // and are built in a different target directory than the working tree.
    run_command(Command::new("tar").arg("-xmf").arg(&archive).arg("-C").arg(sources.path()))?;
    list_sources(sources.path(), &target()?.join("commits"), released)
}

/// Lists the API of a workspace. An item with several paths is listed under the one that `released`
/// uses.
fn list_sources(root: &Path, target: &Path, released: &ApiListing) -> Result<ApiListing, String> {
    let metadata = MetadataCommand::new().current_dir(root).no_deps().exec();
    let packages = metadata.map_err(|error| error.to_string())?.packages;
    let packages = public_with_dependencies(&packages);
    let crates = document(root, target, &packages)?;
    let index = ItemIndex::new(&crates, &PUBLIC_CRATES, released);
    let (mut listing, libraries) = describe::describe(&index);
    for package in packages {
        describe_manifest(package, &libraries, &mut listing);
    }
    Ok(listing)
}

fn crate_name(package: &Package) -> &str {
    package.name.trim_start_matches("etcdd-")
}

fn is_public(package: &Package) -> bool {
    PUBLIC_CRATES.contains(&crate_name(package))
}

/// Returns the features that are part of the API. That excludes `planted`, which compiles in bugs
/// for the simulator, and `fuzzing`, which exposes private parsers.
fn public_features(package: &Package) -> impl Iterator<Item = &String> {
    let is_internal = |feature: &str| ["fuzzing", "planted"].contains(&feature);
    package.features.keys().filter(move |feature| is_public(package) && !is_internal(feature))
}

fn required_dependencies(package: &Package) -> impl Iterator<Item = &Dependency> {
    package.dependencies.iter().filter(|used| used.kind == DependencyKind::Normal && !used.optional)
}

fn public_with_dependencies(all: &[Package]) -> Vec<&Package> {
    let mut found = Vec::new();
    let mut pending: Vec<&Package> = all.iter().filter(|package| is_public(package)).collect();
    while let Some(package) = pending.pop() {
        if !found.contains(&package) {
            found.push(package);
            for used in required_dependencies(package) {
                pending.extend(all.iter().find(|other| *other.name == used.name));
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
        cargo
            .env("CARGO_TARGET_DIR", target)
            .env("RUSTDOC", workspace_root().join(".cargo/rustdoc-json"));
        cargo
    };
    // Cargo does not run rustdoc if its HTML pages are up to date.
    run_command(cargo("clean").arg("--doc"))?;
    let mut doc = cargo("doc");
    doc.args(["--no-deps", "--no-default-features", "--locked"]);
    for package in packages {
        doc.args(["--package", &package.name]);
        if !WITH_COMPONENTS.contains(&crate_name(package)) {
            let features = public_features(package);
            doc.args(features.map(|feature| format!("--features={}/{feature}", package.name)));
        }
    }
    run_command(&mut doc)?;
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

/// Adds a package's features to the listing, and the versions of the third-party `libraries` that
/// its API exposes.
fn describe_manifest(package: &Package, libraries: &BTreeSet<(&str, &str)>, api: &mut ApiListing) {
    let name = crate_name(package);
    for feature in public_features(package) {
        api.add(name, format!("feature {feature}"));
        let mut enabled = package.features[feature].clone();
        while let Some(other) = enabled.pop() {
            if let Some(implied) = package.features.get(&other) {
                api.add(name, format!("feature {feature} enables {other}"));
                enabled.extend_from_slice(implied);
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
        // Users of a re-exported library rely on the features that this crate enables for it.
        let path = format!("{name}::{library}");
        if api.contains(&path, &format!("= {library}")) {
            let default = used.uses_default_features.then_some("default");
            for feature in used.features.iter().map(String::as_str).chain(default) {
                api.add(&path, format!("feature {feature}"));
            }
        }
    }
}
