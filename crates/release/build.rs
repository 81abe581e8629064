//! Determines the Git commit of the source, and exports it in `ETCDD_RELEASE`. The commit comes
//! from the `ETCDD_COMMIT` environment variable, the file that `git archive` fills in, or the Git
//! checkout, in that order.

use std::env;
use std::path::Path;
use std::process::Command;

const COMMIT_ENV: &str = "ETCDD_COMMIT";

/// `git archive` replaces the content of this file with the commit hash; see `.gitattributes`.
const ARCHIVE_COMMIT: &str = include_str!("commit");

/// The number of hash digits to show. It is fixed, because the length of Git's own abbreviation
/// depends on the clone.
const COMMIT_DIGITS: usize = 9;

fn main() -> Result<(), String> {
    println!("cargo::rerun-if-env-changed={COMMIT_ENV}");
    let version = env!("CARGO_PKG_VERSION");
    let release = match commit_from_env()?
        .or_else(|| abbreviate(ARCHIVE_COMMIT))
        .or_else(commit_from_checkout)
    {
        Some(commit) => format!("{version}+{commit}"),
        None => version.to_owned(),
    };
    println!("cargo::rustc-env=ETCDD_RELEASE={release}");
    Ok(())
}

/// Returns the commit from `ETCDD_COMMIT`, if set. Its characters are restricted, because it ends
/// up in an HTTP header, a metric label and a log line.
fn commit_from_env() -> Result<Option<String>, String> {
    let Some(commit) = env::var_os(COMMIT_ENV).filter(|commit| !commit.is_empty()) else {
        return Ok(None);
    };
    let commit = commit.to_string_lossy().into_owned();
    if !commit
        .chars()
        .all(|character| character.is_ascii_alphanumeric() || ".-".contains(character))
    {
        return Err(format!("{COMMIT_ENV} may have letters, digits, dots and hyphens: {commit:?}"));
    }
    Ok(abbreviate(&commit).or(Some(commit)))
}

fn commit_from_checkout() -> Option<String> {
    // Ignore the repository if this source is only a copy inside another project's working tree.
    if git(&["rev-parse", "--show-prefix"])? != "crates/release/" {
        return None;
    }
    let branch = git(&["symbolic-ref", "--quiet", "HEAD"]).unwrap_or_else(|| "HEAD".to_owned());
    // Rerun when the commit changes. A packed branch has no ref file, but every change to it is
    // appended to the reflog of `HEAD`.
    for name in ["HEAD", "logs/HEAD", &branch] {
        let path = git(&["rev-parse", "--git-path", name])?;
        // Watching a missing file would make Cargo rerun this script in every build.
        if Path::new(&path).exists() {
            println!("cargo::rerun-if-changed={path}");
        }
    }
    abbreviate(&git(&["rev-parse", "HEAD"])?)
}

/// Abbreviates a commit hash. Returns `None` if the text is not a hash.
fn abbreviate(hash: &str) -> Option<String> {
    let is_hash = hash.trim().chars().all(|digit| digit.is_ascii_hexdigit());
    hash.get(..COMMIT_DIGITS).filter(|_| is_hash).map(str::to_owned)
}

/// Returns the output of a Git command, or `None` if Git or the repository is missing.
fn git(arguments: &[&str]) -> Option<String> {
    let output = Command::new("git").args(arguments).output().ok()?;
    output.status.success().then(|| String::from_utf8_lossy(&output.stdout).trim().to_owned())
}
