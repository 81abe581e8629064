//! The programs that `integration/setup` installs.

use std::path::{Path, PathBuf};
use std::{env, fs};

/// The beginning of the panic of a test that needs a program which this machine cannot have. The
/// reason follows. `cargo xtask test` counts such a test as skipped.
pub const UNAVAILABLE: &str = "a program is unavailable: ";

/// The folder into which `integration/setup` installs: `ETCDD_TOOLS`, or one in the user's cache.
pub fn tools_folder() -> PathBuf {
    let home = || PathBuf::from(env::var_os("HOME").expect("HOME or ETCDD_TOOLS is set"));
    env::var_os("ETCDD_TOOLS").map_or_else(|| home().join(".cache/etcdd-tools"), PathBuf::from)
}

/// A path in the [`tools_folder`], such as `etcd-3.5.1/bin/etcd`.
///
/// # Panics
///
/// If it is not installed; with [`UNAVAILABLE`] if `integration/setup` has recorded a reason.
pub fn installed(relative: &str) -> PathBuf {
    let records = tools_folder().join("unavailable");
    let mut records = Path::new(relative).ancestors().map(|name| records.join(name));
    if let Some(record) = records.find(|record| record.is_file()) {
        let reason = fs::read_to_string(record).expect("the reason is text");
        panic!("{UNAVAILABLE}{reason}");
    }
    let path = tools_folder().join(relative);
    assert!(path.exists(), "{} is missing: run integration/setup", path.display());
    path
}
