//! Checks that the deterministic crates are `no_std`, and use only listed external crates. This
//! keeps them from reaching a clock, a disk, a socket or a thread.

use cargo_metadata::DependencyKind;

use super::{
    Violation,
    source::Source,
    workspace::{Package, Workspace},
};

struct PureCrate {
    dir: &'static str,
    /// The external crates that this crate may use.
    external: &'static [&'static str],
}

const fn pure(dir: &'static str, external: &'static [&'static str]) -> PureCrate {
    PureCrate { dir, external }
}

/// The external crate that every deterministic crate may use. It only derives traits.
const DERIVES: &str = "thiserror";

/// The deterministic crates. The contracts use `fastrand` and `parking_lot` only for their
/// in-memory implementations and test suites.
const PURE: &[PureCrate] = &[
    pure("crates/backend/contract", &["bytes", "fastrand", "parking_lot"]),
    pure("crates/consensus/contract", &["bytes"]),
    pure("crates/consensus/journal", &["bytes"]),
    // `once_cell`: lazily computes the key ranges that a user can access.
    pure("crates/core/auth", &["bytes", "once_cell"]),
    pure("crates/core/lease", &[]),
    // `serde`: machines report to each other which data they have.
    pure("crates/core/lifecycle", &["serde", "tracing"]),
    // `crc32c`: the checksum of a batch.
    pure("crates/journal/contract", &["bytes", "crc32c", "parking_lot"]),
    pure("crates/machine/contract", &["bytes"]),
    pure("crates/machine/etcd", &["bytes"]),
    // `sha2`: a hash replaces the tail of a long key. `crc32c`: etcd's hashes. `xxhash-rust`: the
    // cache of each key's latest version.
    pure("crates/core/mvcc", &["bytes", "crc32c", "prost", "sha2", "xxhash-rust"]),
    pure("crates/core/node", &["bytes", "prost"]),
    pure("crates/core/pipeline", &["bytes"]),
    // Only the gRPC services need `std`, `tonic` and `tonic-prost`, which features enable.
    pure("crates/etcd/proto", &["bytes", "prost", "tonic", "tonic-prost"]),
    pure("crates/consensus/raft", &["bytes"]),
    pure("crates/raftlog/contract", &["bytes", "fastrand", "parking_lot"]),
    // `xxhash-rust`: the checksums in the map from revisions to times.
    pure("crates/core/recovery", &["prost", "serde", "xxhash-rust"]),
    pure("crates/core/scheduler", &[]),
    // `serde_json`: etcd stores its members as JSON, in the log and in the engine. `base64`:
    // commands contain password hashes in this encoding. `bcrypt`: etcd 3.4 puts plaintext
    // passwords in the Raft log, and they are hashed with a salt derived from the entry. `jiff`:
    // calendar dates.
    pure(
        "crates/core/state",
        &["base64", "bcrypt", "bytes", "jiff", "prost", "serde", "serde_json"],
    ),
    pure("crates/transport/contract", &["bytes", "parking_lot"]),
    pure("crates/core/units", &["bytes"]),
    // `tracing`: log output, which affects no behavior. `crc32c`: the digest of a repair.
    pure("crates/core/upkeep", &["bytes", "crc32c", "prost", "tracing"]),
    pure("crates/core/v2", &["bytes", "prost"]),
    pure("crates/core/watch", &["bytes"]),
];

pub(super) fn check(workspace: &Workspace) -> Vec<Violation> {
    let mut violations = Vec::new();
    for pure in PURE {
        let below = format!("{}/src/", pure.dir);
        let sources = workspace.sources.iter().filter(|source| source.path.starts_with(&below));
        violations.extend(sources.flat_map(check_source));
        let packages = workspace.packages.iter().filter(|package| package.dir == pure.dir);
        violations.extend(packages.flat_map(|package| check_package(package, pure)));
    }
    violations
}

fn check_source(source: &Source) -> Vec<Violation> {
    let mut violations = Vec::new();
    if source.path.ends_with("/src/lib.rs") && !is_no_std(source) {
        let message = "must contain #![no_std], because the crate is deterministic";
        violations.push(Violation::new(&source.path, message));
    }
    // Apart from `std`, these are the names through which `jiff` reads the clock or the local time
    // zone.
    let paths: [&[&str]; 4] =
        [&["std"], &["Timestamp", "::", "now"], &["ZonedDateTime"], &["TimeZone"]];
    for line in paths.into_iter().flat_map(|path| source.find(path)) {
        if !source.is_test(line) {
            let message = "must not use std or a clock, because the crate is deterministic";
            violations.push(Violation::at(source, line, message));
        }
    }
    violations
}

/// Whether the crate has the `no_std` attribute, either unconditionally or through `cfg_attr`.
fn is_no_std(source: &Source) -> bool {
    source.attributes().iter().any(|attribute| match attribute {
        [only] => only.text == "no_std",
        [first, .., last, close] => {
            first.text == "cfg_attr" && last.text == "no_std" && close.text == ")"
        }
        _ => false,
    })
}

fn check_package(package: &Package, pure: &PureCrate) -> Vec<Violation> {
    let forbidden = package.dependencies.iter().filter(|dependency| {
        dependency.kind == DependencyKind::Normal
            && !dependency.is_member
            && dependency.name != DERIVES
            && !pure.external.contains(&dependency.name.as_str())
    });
    let describe = |name| format!("must not use {name}: PURE does not list it for this crate");
    forbidden.map(|dependency| Violation::new(&package.dir, describe(&dependency.name))).collect()
}

#[cfg(test)]
mod tests {
    //! Tests that uses of the standard library and of unlisted external crates are reported.

    use super::{super::workspace::Dependency, *};

    fn count_violations(path: &str, text: &str) -> usize {
        check_source(&Source::parse(path, text).expect("the sample parses as Rust")).len()
    }

    #[test]
    fn the_crate_root_must_be_no_std() {
        let lib = "crates/a/src/lib.rs";
        assert_eq!(count_violations(lib, "mod a;"), 1);
        assert_eq!(count_violations(lib, "#![no_std]\nmod a;"), 0);
        assert_eq!(count_violations(lib, "#![cfg_attr(not(feature = \"a\"), no_std)]\nmod a;"), 0);
        assert_eq!(count_violations(lib, "#![deny(no_std)]\nmod a;"), 1);
        assert_eq!(count_violations("crates/a/src/b.rs", "mod a;"), 0);
    }

    #[test]
    fn std_is_allowed_only_in_tests_and_suites() {
        let violations = |text| count_violations("crates/a/src/b.rs", text);
        assert_eq!(violations("use std::fs;"), 1);
        assert_eq!(violations("use {core::fmt, std::fs};"), 1);
        assert_eq!(violations("fn a() { ::std::process::exit(1) }"), 1);
        assert_eq!(violations("fn a() { b!(std::process::exit(1)) }"), 1);
        assert_eq!(violations("extern crate std;"), 1);
        assert_eq!(violations("fn a() { Timestamp::now(); }"), 1);
        assert_eq!(violations("use alloc::vec::Vec; // std::vec"), 0);
        assert_eq!(violations("#[cfg(feature = \"suite\")]\nextern crate std;"), 0);
        assert_eq!(violations("#[cfg(test)]\nmod tests { use std::fs; }"), 0);
        assert_eq!(violations("#[cfg(feature = \"std\")]\nuse std::fs;"), 1);
    }

    #[test]
    fn an_unlisted_external_crate_is_reported() {
        let dependency =
            |name: &str, kind| Dependency { name: name.into(), is_member: false, kind };
        let package = Package {
            dir: "a".into(),
            dependencies: vec![
                dependency("bytes", DependencyKind::Normal),
                dependency("rand", DependencyKind::Normal),
                dependency("proptest", DependencyKind::Development),
            ],
        };
        let violations = check_package(&package, &pure("a", &["bytes"]));
        let message = "must not use rand: PURE does not list it for this crate";
        assert_eq!(violations, [Violation::new("a", message)]);
    }
}
