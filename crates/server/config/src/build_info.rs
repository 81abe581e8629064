//! What etcd reports about its build, and the values of this program for it.

/// The release of a member whose program does not name its commit.
pub const RELEASE: &str = env!("CARGO_PKG_VERSION");

/// The value in the place of the Go compiler's version.
pub const GO_VERSION: &str = "none";

/// The value in the place of the commit that an etcd was built from.
pub fn git_sha(release: &str) -> String {
    format!("etcdd-{release}")
}

/// The processor's architecture, by its name in Go.
pub fn architecture() -> &'static str {
    match std::env::consts::ARCH {
        "x86_64" => "amd64",
        "aarch64" => "arm64",
        other => other,
    }
}
