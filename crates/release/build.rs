//! Finds the commit of the source: in the variable `ETCDD_COMMIT`, in Git, or in the file that
//! `git archive` fills in.

use std::env;
use std::path::Path;
use std::process::Command;

const COMMIT_ENV: &str = "ETCDD_COMMIT";

/// `git archive` replaces the content of this file with the commit; see `.gitattributes`.
const ARCHIVE_COMMIT: &str = include_str!("commit");

/// The digits of a commit that are shown. Git's own abbreviation depends on the clone.
const COMMIT_DIGITS: usize = 9;

fn main() -> Result<(), String> {
    println!("cargo::rerun-if-env-changed={COMMIT_ENV}");
    let number = env!("CARGO_PKG_VERSION");
    let release = match commit_from_env()?
        .or_else(|| abbreviate(ARCHIVE_COMMIT))
        .or_else(commit_from_checkout)
    {
        Some(commit) => format!("{number}+{commit}"),
        None => number.to_owned(),
    };
    println!("cargo::rustc-env=ETCDD_RELEASE={release}");
    Ok(())
}

/// The value of the variable. It becomes part of a header, a label and a log line.
fn commit_from_env() -> Result<Option<String>, String> {
    let Some(commit) = env::var_os(COMMIT_ENV).filter(|commit| !commit.is_empty()) else {
        return Ok(None);
    };
    let commit = commit.to_string_lossy().into_owned();
    if !commit.chars().all(|letter| letter.is_ascii_alphanumeric() || ".-".contains(letter)) {
        return Err(format!("{COMMIT_ENV} may have letters, digits, dots and hyphens: {commit:?}"));
    }
    Ok(abbreviate(&commit).or(Some(commit)))
}

fn commit_from_checkout() -> Option<String> {
    // A copy of the source can lie in the working tree of another project.
    if git(&["rev-parse", "--show-prefix"])? != "crates/release/" {
        return None;
    }
    let branch = git(&["symbolic-ref", "--quiet", "HEAD"]).unwrap_or_else(|| "HEAD".to_owned());
    // A packed branch has no file, but each change of it is appended to the log of `HEAD`.
    for name in ["HEAD", "logs/HEAD", &branch] {
        let path = git(&["rev-parse", "--git-path", name])?;
        // A file that is missing would make Cargo run this script in every build.
        if Path::new(&path).exists() {
            println!("cargo::rerun-if-changed={path}");
        }
    }
    abbreviate(&git(&["rev-parse", "HEAD"])?)
}

/// The beginning of a hash; `None` for any other text.
fn abbreviate(hash: &str) -> Option<String> {
    let is_hash = hash.trim().chars().all(|digit| digit.is_ascii_hexdigit());
    hash.get(..COMMIT_DIGITS).filter(|_| is_hash).map(str::to_owned)
}

/// The output of a command of Git; `None` without Git or without a repository.
fn git(arguments: &[&str]) -> Option<String> {
    let output = Command::new("git").args(arguments).output().ok()?;
    output.status.success().then(|| String::from_utf8_lossy(&output.stdout).trim().to_owned())
}
