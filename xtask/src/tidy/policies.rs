//! Checks that only the listed modules branch on the cluster mode: whether the cluster is a mixed
//! cluster that etcd can join, and whether its log is a PostgreSQL journal. All other code must use
//! a policy that one of those modules has chosen.

use super::{Violation, source::Source, workspace::Workspace};

/// The token sequences that test the cluster mode.
const MODE_CHECKS: [&[&str]; 5] = [
    &[".", "has_journal", "("],
    &[".", "mixed_version", "("],
    &["Published", "::", "mixed_version"],
    &["journal", ".", "is_some"],
    &["journal", ".", "is_none"],
];

/// The directories with the crates of a running member.
const CHECKED_DIRS: [&str; 3] = ["crates/core/", "crates/machine/", "crates/server/"];

/// The files that may test the cluster mode, each with the reason. The `state` crate stores the
/// mode, but does not test it in these ways.
const ALLOWED_FILES: &[(&str, &str)] = &[
    ("crates/core/lifecycle/src/facts.rs", "gives the life cycle its events"),
    ("crates/core/node/src/policy.rs", "chooses the node's policy"),
    ("crates/core/upkeep/src/migration.rs", "starts and finishes migrations"),
    ("crates/core/upkeep/src/policy.rs", "chooses the upkeep's policy"),
    ("crates/machine/etcd/src/upkeep_filter.rs", "reports changes of the answer"),
    ("crates/machine/replica/src/member.rs", "refuses a journal"),
    ("crates/server/api/src/policy.rs", "chooses the API's policy"),
    ("crates/server/autopilot/src/drain.rs", "refuses a journal"),
    ("crates/server/datadir/src/etcd/to_etcd.rs", "converts a directory for etcd"),
    ("crates/server/datadir/src/etcd/snap.rs", "writes the version into etcd's files"),
    ("crates/server/host/src/handle.rs", "offers the question to programs"),
    ("crates/server/host/src/log_lines.rs", "logs changes of the mode"),
    ("crates/server/host/src/policy.rs", "chooses the host's policies"),
    ("crates/server/host/src/start.rs", "checks that the parts fit each other"),
    ("crates/server/member/src/context.rs", "reads the flags"),
];

pub(super) fn check(workspace: &Workspace) -> Vec<Violation> {
    let found: Vec<(&str, usize)> = workspace
        .sources
        .iter()
        .filter_map(|one| Some((&*one.path, find_mode_check(one)?)))
        .collect();
    let unlisted = found
        .iter()
        .filter(|(path, _)| !ALLOWED_FILES.iter().any(|(allowed, _)| path == allowed))
        .map(|(path, line)| {
            let message = "asks for the kind of cluster: use a policy, see tidy/policies.rs";
            Violation::new(format!("{path}:{line}"), message.to_owned())
        });
    let stale = ALLOWED_FILES
        .iter()
        .filter(|(allowed, _)| !found.iter().any(|(path, _)| path == allowed))
        .map(|(path, _)| Violation::new(*path, "remove it from tidy/policies.rs".to_owned()));
    unlisted.chain(stale).collect()
}

/// Returns a line of non-test code that tests the cluster mode, if there is one.
fn find_mode_check(source: &Source) -> Option<usize> {
    let is_checked = CHECKED_DIRS.iter().any(|dir| source.path.starts_with(dir));
    let find_line = |words| source.find(words).find(|line| !source.is_test(*line));
    MODE_CHECKS.into_iter().filter(|_| is_checked).find_map(find_line)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_listed_modules_may_check_the_cluster_mode() {
        let is_reported = |path: &str| {
            let source = Source::parse(path, "fn a() { b.has_journal(); }").expect("it is Rust");
            let workspace = Workspace { packages: vec![], sources: vec![source], texts: vec![] };
            check(&workspace).iter().any(|violation| violation.location == format!("{path}:1"))
        };
        assert!(is_reported("crates/core/node/src/node.rs"));
        assert!(!is_reported("crates/core/node/src/policy.rs"));
    }
}
