//! Checks that the workspace's `default-members` are exactly the binaries and the crates that they
//! link. With fewer, `cargo test` would miss tests. With more, `cargo build` would be slower, or
//! would add features to the binaries.

use std::collections::BTreeSet;

use super::{Violation, workspace::Workspace};
use crate::build::{cargo, output};

pub(super) fn check(_: &Workspace) -> Vec<Violation> {
    let problems = extra_builds().unwrap_or_else(|error| vec![error]);
    problems.into_iter().map(|message| Violation::new("Cargo.toml", message)).collect()
}

/// Reports the crates and features that `default-members` adds to the build of the binaries. A
/// missing member is reported by the `suites` check instead, because no suite runs its tests.
fn extra_builds() -> Result<Vec<String>, String> {
    let built = features("")?;
    let needed = features("-p etcdd -p etcdd-etcdctl -p etcdd-etcdutl")?;
    let describe = |extra| format!("default-members adds {extra} to `cargo build`");
    Ok(built.difference(&needed).map(describe).collect())
}

/// Returns each crate that a build of `packages` compiles, and each of its enabled features.
fn features(packages: &str) -> Result<BTreeSet<String>, String> {
    let mut tree = cargo(&format!("tree --edges=no-dev --prefix=none {packages}"));
    let mut found = BTreeSet::new();
    for line in output(tree.arg("--format={p}|{f}"))?.lines() {
        let Some((package, features)) = line.trim_end_matches(" (*)").split_once('|') else {
            continue;
        };
        found.insert(package.to_owned());
        let features = features.split(',').filter(|feature| !["", "default"].contains(feature));
        found.extend(features.map(|feature| format!("the {feature} feature of {package}")));
    }
    Ok(found)
}
