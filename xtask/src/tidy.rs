//! `cargo xtask tidy`: checks the workspace's rules that the compiler cannot enforce.
//!
//! Each check is a module that reads the [`Workspace`], and returns a [`Violation`] for each place
//! that breaks its rule. A check lists its exceptions in its own table, each with a reason.

mod circles;
mod crate_roots;
mod default_members;
mod generated;
mod layers;
mod lexemes;
mod links;
mod manifests;
mod policies;
mod profiles;
mod purity;
mod sizes;
mod snippets;
mod source;
mod string_errors;
mod suites;
mod tuples;
mod unsafety;
mod vague;
mod violation;
mod words;
mod workspace;

use std::error::Error;

use violation::Violation;
use workspace::Workspace;

use crate::build::usage;

pub(crate) const SUMMARY: &str = "check layers, circles, purity, sizes, words, links, manifests, \
    suites, unsafe code; or list: circles";

const CHECKS: [fn(&Workspace) -> Vec<Violation>; 18] = [
    circles::check,
    crate_roots::check,
    default_members::check,
    generated::check,
    layers::check,
    links::check,
    manifests::check,
    policies::check,
    profiles::check,
    purity::check,
    sizes::check,
    snippets::check,
    string_errors::check,
    suites::check,
    tuples::check,
    unsafety::check,
    vague::check,
    words::check,
];

pub(crate) fn run(arguments: &[String]) -> Result<(), String> {
    let violations = match arguments {
        [] => find_violations(),
        [list] if list == "circles" => {
            Workspace::load().inspect(circles::print).map(|_| Vec::new())
        }
        _ => usage("tidy [circles]"),
    };
    let violations = violations.map_err(|error| format!("cannot read the workspace: {error}"))?;
    for violation in &violations {
        println!("{violation}");
    }
    if violations.is_empty() { Ok(()) } else { Err(format!("complaints: {}", violations.len())) }
}

fn find_violations() -> Result<Vec<Violation>, Box<dyn Error>> {
    let workspace = Workspace::load()?;
    Ok(CHECKS.iter().flat_map(|check| check(&workspace)).collect())
}

#[cfg(test)]
mod tests {
    //! The workspace passes its own checks.

    use super::*;

    #[test]
    fn workspace_is_tidy() -> Result<(), Box<dyn Error>> {
        let violations: Vec<String> = find_violations()?.iter().map(Violation::to_string).collect();
        assert!(violations.is_empty(), "\n{}", violations.join("\n"));
        Ok(())
    }

    /// Every check passes on an empty workspace, so this test verifies that known files are loaded.
    #[test]
    fn workspace_is_read() -> Result<(), Box<dyn Error>> {
        let workspace = Workspace::load()?;
        let read = |path: &str| workspace.sources.iter().any(|source| source.path == path);
        assert!(read("xtask/src/tidy/words.rs") && read("crates/release/build.rs"));
        let mut packages = workspace.packages.iter();
        let consensus = packages.find(|package| package.dir == "crates/consensus/contract");
        let dependencies =
            consensus.map(|package| package.dependencies.iter()).into_iter().flatten();
        let has_dependency = |name: &str, ours: bool| {
            dependencies
                .clone()
                .any(|dependency| dependency.name == name && dependency.is_member == ours)
        };
        assert!(has_dependency("crates/core/units", true) && has_dependency("bytes", false));
        for path in ["Cargo.toml", "README.md"] {
            assert!(workspace.texts.iter().any(|text| text.path == path), "{path} is not read");
        }
        Ok(())
    }
}
