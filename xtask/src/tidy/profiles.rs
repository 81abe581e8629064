//! Checks that the Cargo profile for release packages optimizes every crate fully.
//!
//! That profile inherits from `release`, including its per-crate overrides with a lower
//! `opt-level`.

use toml::{Table, Value};

use super::{Violation, workspace::Workspace};
use crate::dist::options::PROFILE;

pub(super) fn check(workspace: &Workspace) -> Vec<Violation> {
    let root = workspace.texts.iter().filter(|text| text.path == "Cargo.toml");
    let lowered = root.filter_map(|root| root.text.parse().ok()).flat_map(|root| lowered(&root));
    let advice = |name| format!("add `{name}.opt-level = 3` to [profile.{PROFILE}.package]");
    lowered.map(|name| Violation::new("Cargo.toml", advice(name))).collect()
}

/// Returns the crates whose `opt-level` is not 3 in the profile for release packages.
fn lowered(manifest: &Table) -> Vec<String> {
    let crates = |profile| manifest.get("profile")?.get(profile)?.get("package")?.as_table();
    let level = |profile, name: &str| crates(profile)?.get(name)?.get("opt-level");
    let names = crates("release").into_iter().flat_map(Table::keys);
    let is_lowered = |name: &&String| {
        let level = level(PROFILE, name).or_else(|| level("release", name));
        level.is_some_and(|level| *level != Value::Integer(3))
    };
    names.filter(is_lowered).cloned().collect()
}

#[cfg(test)]
mod tests {
    #[test]
    fn an_inherited_lower_opt_level_is_reported() {
        let manifest = "[profile.release.package]\na.opt-level = 0\nb.opt-level = 3\n\
                        c.opt-level = \"s\"\nd.debug = false\n\
                        [profile.optimized.package]\na.opt-level = 3\n";
        assert_eq!(super::lowered(&manifest.parse().expect("it is TOML")), ["c"]);
    }
}
