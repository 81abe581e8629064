//! What a test needs from the machine: the tools that `integration/setup` installs, and root.

use std::env;
use std::path::PathBuf;

/// The environment variable in which a suite lists the tools that it has installed. A test may use
/// no others, so that an incomplete list also fails on a machine that has all tools.
pub const SUITE_TOOLS: &str = "ETCDD_SUITE_TOOLS";

/// The folder into which `integration/setup` installs: `ETCDD_TOOLS`, or one in the user's cache.
pub fn tools_dir() -> PathBuf {
    let home = || PathBuf::from(env::var_os("HOME").expect("HOME or ETCDD_TOOLS is set"));
    env::var_os("ETCDD_TOOLS").map_or_else(|| home().join(".cache/etcdd-tools"), PathBuf::from)
}

/// A path in the [`tools_dir`], such as `etcd-3.5.1/bin/etcd`.
///
/// # Panics
///
/// If the tool is not installed, or the running suite does not list it.
pub fn installed(relative: &str) -> PathBuf {
    let tool = relative.trim_start_matches("bin/").split('/').next().unwrap_or(relative);
    if let Ok(listed) = env::var(SUITE_TOOLS) {
        let is_listed = listed.split(' ').any(|name| name == tool);
        assert!(is_listed, "this suite does not install {tool}: see xtask/src/test/suites.rs");
    }
    let path = tools_dir().join(relative);
    assert!(path.exists(), "{} is missing: run `integration/setup {tool}`", path.display());
    path
}

/// Fails the calling test unless it runs as root.
#[track_caller]
pub fn require_root() {
    assert!(rustix::process::geteuid().is_root(), "this test needs root");
}
