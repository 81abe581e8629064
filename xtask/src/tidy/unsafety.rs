//! Checks that only the listed files contain `unsafe`.

use super::{Violation, source::Source, workspace::Workspace};

/// The files that may contain `unsafe`, each with the reason.
const UNSAFE: &[(&str, &str)] = &[
    ("crates/etcd/tls/src/x509/keys.rs", "AWS-LC is called for a curve that `aws-lc-rs` lacks"),
    ("crates/etcd/tls/src/x509/rsa.rs", "AWS-LC is called for RSA keys that `aws-lc-rs` rejects"),
    ("crates/server/identity/src/pss.rs", "AWS-LC is called for salts that `aws-lc-rs` rejects"),
    ("crates/server/allocator/src/global.rs", "implements an allocator"),
    ("crates/server/profile/benches/allocator.rs", "calls allocators"),
    ("crates/server/profile/src/cpu.rs", "sets a timer"),
    ("crates/server/profile/src/heap.rs", "implements an allocator"),
    ("crates/server/profile/src/signal.rs", "installs signal handlers and sends signals"),
    ("crates/server/profile/src/stack.rs", "walks the stack in a signal handler"),
    ("fuzz/src/memory.rs", "implements an allocator"),
];

pub(super) fn check(workspace: &Workspace) -> Vec<Violation> {
    workspace.sources.iter().flat_map(|source| check_source(source, UNSAFE)).collect()
}

fn check_source(source: &Source, listed: &[(&str, &str)]) -> Vec<Violation> {
    if listed.iter().any(|(path, _)| *path == source.path) {
        return Vec::new();
    }
    let message = "unsafe code: avoid it, or list this file in xtask/src/tidy/unsafety.rs";
    source.find(&["unsafe"]).map(|line| Violation::at(source, line, message)).collect()
}

#[cfg(test)]
mod tests {
    //! Tests that the `unsafe` keyword is reported, but not the same word in comments and strings.

    use super::*;

    fn count_violations(text: &str, listed: &[(&str, &str)]) -> usize {
        let source = Source::parse("a.rs", text).expect("the sample parses as Rust");
        check_source(&source, listed).len()
    }

    #[test]
    fn unsafe_is_found() {
        let samples = [
            "fn a() { unsafe { b() } }",
            "unsafe fn a() {}",
            "unsafe impl Send for A {}",
            "#[unsafe(no_mangle)] fn a() {}",
            "fn a() { b!(unsafe { c() }) }",
        ];
        for sample in samples {
            assert_eq!(count_violations(sample, &[]), 1, "{sample}");
            assert_eq!(count_violations(sample, &[("b.rs", "another")]), 1, "{sample}");
            assert_eq!(count_violations(sample, &[("a.rs", "a reason")]), 0, "{sample}");
        }
    }

    #[test]
    fn other_text_is_allowed() {
        assert_eq!(
            count_violations("#![deny(unsafe_code)] // unsafe\nconst A: &str = \"unsafe\";", &[]),
            0
        );
    }

    #[test]
    fn the_sanitizer_suite_has_each_package_with_unsafe_code() {
        let metadata = crate::build::metadata().expect("Cargo can read the workspace");
        for package in &metadata.packages {
            let dir = package.manifest_path.parent().expect("a manifest is in a directory");
            let has_unsafe =
                UNSAFE.iter().any(|(path, _)| metadata.workspace_root.join(path).starts_with(dir));
            assert_eq!(
                has_unsafe,
                crate::sanitizer::PACKAGES.contains(&package.name.as_str()),
                "{dir}"
            );
        }
    }
}
