//! Runs Kubernetes' own tests, unchanged, against etcd 3.7 and etcdd. A test that passes on etcd
//! must pass on etcdd. The others are printed with their reasons.
//!
//! `integration/conformance/go.mod` pins the version of Kubernetes.

mod go_tests;

use std::io::{self, Write};
use std::thread;

use integration::{Server, Tools};

use crate::go_tests::GoPackage::{self, OwnServers, SharedServer};
use crate::go_tests::Verdict;

/// `k8s.io/apiserver/pkg/storage/etcd3`, which runs the storage tests directly on the server.
const STORE: GoPackage = OwnServers("etcd3");
/// `k8s.io/apiserver/pkg/storage/cacher`, which runs the watch tests through the watch cache.
const CACHED_WATCHES: GoPackage = OwnServers("cacher");
/// Its `delegator` package, which runs the other storage tests through the watch cache.
const CACHED_STORE: GoPackage = OwnServers("delegator");
/// `k8s.io/apiextensions-apiserver/test/integration`.
const CUSTOM_RESOURCES: GoPackage = SharedServer("integration");
/// Its `conversion` package.
const CONVERSION_WEBHOOKS: GoPackage = SharedServer("conversion");

/// A part of the name of some tests that skip themselves without a message, and their reason.
const SILENT_SKIPS: (&str, &str) =
    ("List_with_limit_at_resource_version_0", "the watch cache ignores this limit by design");

#[test]
fn the_storage_tests_pass() {
    compare_with_etcd(STORE);
}

#[test]
fn the_storage_tests_pass_through_the_watch_cache() {
    compare_with_etcd(CACHED_STORE);
}

#[test]
fn the_watch_tests_pass_through_the_watch_cache() {
    compare_with_etcd(CACHED_WATCHES);
}

#[test]
fn the_custom_resource_tests_pass() {
    compare_with_etcd(CUSTOM_RESOURCES);
}

#[test]
fn the_conversion_webhook_tests_pass() {
    compare_with_etcd(CONVERSION_WEBHOOKS);
}

#[test]
fn the_storage_tests_detect_a_planted_bug() {
    assert_detects(STORE, "^TestDelete", "CompareOfNothing");
    assert_detects(CACHED_STORE, "^TestDelete", "CompareOfNothing");
}

#[test]
fn the_custom_resource_tests_detect_a_planted_bug() {
    assert_detects(CUSTOM_RESOURCES, "^TestNamespaceScopedCRUD$", "DeadHeadLives");
}

fn compare_with_etcd(package: GoPackage) {
    // The two runs mostly wait for timers.
    let (etcd, etcdd) = thread::scope(|scope| {
        let etcd = scope.spawn(|| package.run(&Tools::installed().etcd_3_7(), "", &[]));
        let etcdd = package.run(&Server::under_test().path, "", &[]);
        (etcd.join().expect("the tests should finish on etcd"), etcdd)
    });
    let required = etcd.with_verdict(Verdict::Pass);
    let total = etcd.verdicts.len();
    let passed = etcdd.with_verdict(Verdict::Pass).len();
    let mut report = format!(
        "{package:?}: of {total} tests, {} pass on etcd and {passed} on etcdd\n",
        required.len()
    );
    for test in etcd.verdicts.keys().filter(|test| !required.contains(&test.as_str())) {
        let theirs = etcd.describe(test);
        let ours = etcdd.describe(test);
        report += &match theirs == ours {
            true if test.contains(SILENT_SKIPS.0) => {
                format!("  {test}: {theirs} {}\n", SILENT_SKIPS.1)
            }
            true => format!("  {test}: {theirs}\n"),
            false => format!("  {test}: on etcd: {theirs}; on etcdd: {ours}\n"),
        };
    }
    // Unlike `println!`, this is also shown for a test that passes.
    io::stdout().write_all(report.as_bytes()).expect("the output should be writable");

    // A broken setup would fail on both servers, and so require nothing.
    assert!(required.len() > total * 9 / 10, "too few tests pass on etcd");
    let failures =
        required.iter().filter(|test| etcdd.verdicts.get(**test) != Some(&Verdict::Pass));
    let failures = Vec::from_iter(failures.map(|test| format!("{test}: {}", etcdd.describe(test))));
    assert!(failures.is_empty(), "these tests pass only on etcd:\n{}", failures.join("\n"));
}

/// Checks that the tests pass on a server with planted bugs, and fail once `bug` is switched on.
fn assert_detects(package: GoPackage, pattern: &str, bug: &str) {
    let server = &Server::under_test().path;
    let without_bug = package.run(server, pattern, &[]);
    assert_eq!(without_bug.with_verdict(Verdict::Fail), [""; 0]);
    let with_bug = package.run(server, pattern, &[("ETCDD_PLANTED", bug)]);
    let failures = with_bug.with_verdict(Verdict::Fail);
    let test = failures.last().unwrap_or_else(|| panic!("{package:?} does not detect {bug}"));
    let report = format!("{package:?} detects {bug} in {test}: {}\n", with_bug.describe(test));
    io::stdout().write_all(report.as_bytes()).expect("the output should be writable");
}
