//! etcdd's values for the build information that etcd reports, such as its Git SHA and Go version.

/// The release string that is used if the binary does not supply one that includes its commit.
pub const RELEASE: &str = env!("CARGO_PKG_VERSION");

/// The value that is reported as the Go version.
pub const GO_VERSION: &str = "none";

/// Returns the value that is reported as etcd's Git SHA.
pub fn git_sha(release: &str) -> String {
    format!("etcdd-{release}")
}

/// Returns the CPU architecture under its Go name (`GOARCH`).
pub fn architecture() -> &'static str {
    match std::env::consts::ARCH {
        "x86_64" => "amd64",
        "aarch64" => "arm64",
        other => other,
    }
}
