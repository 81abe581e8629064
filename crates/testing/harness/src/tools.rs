//! Checks a test's prerequisites: the external tools that `integration/setup` installs, and root
//! privileges.

use std::env;
use std::path::PathBuf;

/// The environment variable in which a test suite lists the tools that it has installed. A test may
/// use no other tool, so that an incomplete list fails even on a machine that has every tool.
pub const SUITE_TOOLS: &str = "ETCDD_SUITE_TOOLS";

/// Returns the directory into which `integration/setup` installs tools: `$ETCDD_TOOLS`, or
/// `~/.cache/etcdd-tools` by default.
pub fn tools_dir() -> PathBuf {
    let home = || PathBuf::from(env::var_os("HOME").expect("HOME or ETCDD_TOOLS is set"));
    env::var_os("ETCDD_TOOLS").map_or_else(|| home().join(".cache/etcdd-tools"), PathBuf::from)
}

/// Returns the directory of the binaries that Cargo built with this test, such as `target/debug`.
pub fn profile_dir() -> PathBuf {
    let test = env::current_exe().expect("a running test has a path");
    let build = test.ancestors().find(|directory| directory.ends_with("build"));
    build.and_then(|build| build.parent()).expect("tests are in target/<profile>/build").to_owned()
}

/// Resolves a path such as `etcd-3.5.1/bin/etcd` relative to [`tools_dir`].
///
/// # Panics
///
/// Panics if the tool is not installed, or the running suite does not list it.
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
