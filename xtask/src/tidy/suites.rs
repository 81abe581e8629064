//! Checks that every test belongs to a suite, that every suite runs on GitHub, and that no test
//! executable is empty.

use cargo_metadata::Target;

use super::{Violation, source::Source, workspace::Workspace};
use crate::build::{metadata, read, workspace_root};
use crate::selection::PackageSet;
use crate::test::step::{Filter, Step};
use crate::test::suites::SUITES;

const WORKFLOW: &str = ".github/workflows/suites.yml";

pub(super) fn check(workspace: &Workspace) -> Vec<Violation> {
    find_violations(workspace).unwrap_or_else(|error| vec![Violation::new("Cargo.toml", error)])
}

fn find_violations(workspace: &Workspace) -> Result<Vec<Violation>, String> {
    let metadata = metadata()?;
    let mut violations = Vec::new();
    for package in &metadata.packages {
        for target in &package.targets {
            let sources = sources(workspace, target);
            let mut problems = check_flags(target, &sources);
            let gets_components =
                PackageSet::COMPONENTS.packages().any(|name| *package.name == *name);
            if !gets_components && sources.iter().any(|source| has_component_tests(source)) {
                problems.push("add it to COMPONENTS in xtask/src/selection.rs".into());
            }
            let has_tests = target.is_test() || target.test || target.doctest;
            if has_tests && !is_complete(&filters(&package.name, target)) {
                problems.push("no suite runs all its tests: see xtask/src/test/suites.rs".into());
            }
            let location = format!("{}, target {}", package.name, target.name);
            violations
                .extend(problems.into_iter().map(|message| Violation::new(&location, message)));
        }
    }
    let workflow = read(&workspace_root().join(WORKFLOW))?;
    for suite in SUITES {
        if !workflow.lines().any(|line| line.trim().strip_prefix("- ") == Some(suite.name)) {
            violations.push(Violation::new(WORKFLOW, format!("add the {} suite", suite.name)));
        }
    }
    Ok(violations)
}

/// Returns the filters of all steps that run a target.
fn filters(package: &str, target: &Target) -> Vec<Filter> {
    let steps = SUITES.iter().flat_map(|suite| suite.steps);
    let filters = steps.filter_map(|step| {
        let Step::Tests(tests) = step else { return None };
        let runs_target = match tests.target {
            Some(name) => target.is_test() && target.name == name,
            // Cargo silently skips a target whose required features are disabled.
            None => (target.test || target.doctest) && target.required_features.is_empty(),
        };
        (runs_target && tests.selection.packages().any(|name| name == package))
            .then_some(tests.filter)
    });
    filters.collect()
}

/// Whether `filters` together cover every possible test name.
fn is_complete(filters: &[Filter]) -> bool {
    let has_only = |list: &[&str]| {
        filters.iter().any(|filter| matches!(filter, Filter::Only(only) if *only == list))
    };
    let is_run = |list: &&[&str]| {
        has_only(list)
            || filters.iter().any(|filter| {
                matches!(filter, Filter::OnlyExcept(only, rest) if only == list && has_only(rest))
            })
    };
    filters.iter().any(|filter| match filter {
        Filter::All => true,
        Filter::Except(lists) => lists.iter().all(is_run),
        Filter::Only(_) | Filter::OnlyExcept(..) => false,
    })
}

/// Returns the root file of a target, and the files of the modules that it declares.
fn sources<'a>(workspace: &'a Workspace, target: &Target) -> Vec<&'a Source> {
    let is_root = |source: &&Source| workspace_root().join(&source.path) == target.src_path;
    let Some(root) = workspace.sources.iter().find(is_root) else { return Vec::new() };
    let (directory, _) = root.path.rsplit_once('/').unwrap_or_default();
    let mut sources = vec![root];
    for item in &root.file.items {
        let syn::Item::Mod(module) = item else { continue };
        let stem = format!("{directory}/{}", module.ident);
        sources.extend(workspace.sources.iter().filter(|source| {
            source.path.strip_prefix(&stem).is_some_and(|rest| rest.starts_with(['.', '/']))
        }));
    }
    sources
}

/// Checks that the manifest's `test` and `doctest` settings match whether the target has such
/// tests.
fn check_flags(target: &Target, sources: &[&Source]) -> Vec<String> {
    let mut problems = Vec::new();
    let has_tests = sources.iter().any(|source| has_unit_tests(&source.text));
    if !target.is_test() && target.test != has_tests {
        problems.push(format!("set `test = {has_tests}` in its manifest"));
    }
    let has_doctests = sources.iter().any(|source| has_doctests(&source.text));
    if target.is_lib() && target.doctest != has_doctests {
        problems.push(format!("set `doctest = {has_doctests}` in its manifest"));
    }
    problems
}

/// Whether the file has a test that is compiled only with the optional components.
fn has_component_tests(source: &Source) -> bool {
    let is_gate = |line: &str| line.trim().starts_with("#[cfg(feature = \"parts");
    source.text.lines().zip(1..).any(|(line, number)| is_gate(line) && source.is_test(number))
}

/// Whether a file has unit tests. An indented `#[test]` does not count, because it can be in a
/// macro for other crates.
fn has_unit_tests(text: &str) -> bool {
    let attributes = ["#[cfg(test)]", "#[cfg(all(test", "#[test]", "#[tokio::test"];
    text.lines().any(|line| attributes.iter().any(|attribute| line.starts_with(attribute)))
}

fn has_doctests(text: &str) -> bool {
    let fences = text.lines().filter_map(|line| {
        line.trim().strip_prefix("//")?.strip_prefix(['/', '!'])?.trim().strip_prefix("```")
    });
    let mut languages = fences.step_by(2).filter_map(|fence| fence.split(',').next());
    text.contains("doc = include_str!")
        || languages.any(|language| ["", "compile_fail", "no_run", "rust"].contains(&language))
}

#[cfg(test)]
mod tests {
    use super::Filter::{All, Except, Only, OnlyExcept};
    use super::{has_doctests, is_complete};

    #[test]
    fn each_excluded_test_must_run_elsewhere() {
        const QUIC: &[&str] = &["quic"];
        const SLOW: &[&str] = &["slow"];
        assert!(is_complete(&[All]));
        assert!(is_complete(&[Except(&[QUIC, SLOW]), Only(QUIC), OnlyExcept(SLOW, QUIC)]));
        assert!(!is_complete(&[]));
        assert!(!is_complete(&[Only(QUIC)]));
        assert!(!is_complete(&[Except(&[QUIC, SLOW]), Only(QUIC)]));
        assert!(!is_complete(&[Except(&[SLOW]), OnlyExcept(SLOW, QUIC)]));
    }

    #[test]
    fn only_rust_blocks_are_doctests() {
        assert!(has_doctests("    /// ```\n    /// run();\n    /// ```"));
        assert!(!has_doctests("//! ```text\n//! a drawing\n//! ```"));
    }
}
