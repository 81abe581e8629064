//! What etcd reports about its build, and the values of this program for it.

/// The value in the place of the commit that an etcd was built from.
pub(crate) const GIT_SHA: &str = concat!("etcdd-", env!("CARGO_PKG_VERSION"));

/// The value in the place of the Go compiler's version.
pub(crate) const GO_VERSION: &str = "none";

/// The processor's architecture, by its name in Go.
pub(crate) fn architecture() -> &'static str {
    match std::env::consts::ARCH {
        "x86_64" => "amd64",
        "aarch64" => "arm64",
        other => other,
    }
}
