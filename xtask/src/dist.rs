//! `cargo xtask dist`: creates the release archive. It contains the binaries, a systemd unit with a
//! sample configuration, the manual, shell completion scripts and licenses. As in etcd's archives,
//! all files are in one directory whose name contains the version. A second archive holds the debug
//! information (line tables) of the binaries.

pub(crate) mod binaries;
pub(crate) mod licenses;
pub(crate) mod manuals;
pub(crate) mod options;

use std::fs;
use std::os::unix::fs::{MetadataExt, symlink};
use std::path::{Path, PathBuf};
use std::process::Command;

use self::binaries::{BINARIES, BuiltBinaries};
use self::options::{Options, VERSION};
use crate::build::{self, copy, io_error, recreate_dir, run_command, workspace_root, write};

pub(crate) const SUMMARY: &str = "create the archive etcdd-v<version>-linux-<arch>.tar.gz: \
    [--arch=amd64|arm64] [--native] [--profile=NAME] [--features=PARTS] [--binaries=FOLDER] \
    [--output=FOLDER]";

/// The documentation files in the workspace root.
const TOP_LEVEL_DOCS: [&str; 5] =
    ["ARCHITECTURE.md", "CONTRIBUTING.md", "LICENSE", "README.md", "SECURITY.md"];

/// The directories whose Markdown files and images are copied, because the README links to them.
const DOC_DIRS: [&str; 5] =
    ["benches", "docs/development", "docs/guide", "docs/operations", "docs/reference"];

pub(crate) fn run(arguments: &[String]) -> Result<(), String> {
    let options = Options::read(arguments)?;
    let archive = archive(&options, &options.binaries()?)?;
    write_checksums(&options.output)?;
    println!("{}", archive.display());
    Ok(())
}

/// Writes a `SHA256SUMS` file for the archives, images and packages in `dir`.
pub(crate) fn write_checksums(dir: &Path) -> Result<(), String> {
    let mut names = Vec::new();
    for entry in fs::read_dir(dir).map_err(|error| io_error("reading", dir, &error))? {
        let name = entry.map_err(|error| io_error("reading", dir, &error))?.file_name();
        let name = name.to_string_lossy().into_owned();
        let is_artifact = [".deb", ".rpm", ".tar", ".tar.gz"].iter().any(|end| name.ends_with(end));
        names.extend((name.starts_with("etcdd") && is_artifact).then_some(name));
    }
    names.sort();
    let mut sums = Command::new("env");
    let sums = build::output(sums.arg("-C").arg(dir).arg("sha256sum").args(names))?;
    write(&dir.join("SHA256SUMS"), &sums)
}

/// Copies the README and all documents that it links to.
pub(crate) fn copy_manual(into: &Path) -> Result<(), String> {
    TOP_LEVEL_DOCS.iter().try_for_each(|file| copy(&workspace_root().join(file), into))?;
    DOC_DIRS
        .iter()
        .try_for_each(|pages| copy_pages(&workspace_root().join(pages), &into.join(pages)))
}

fn copy_pages(from: &Path, into: &Path) -> Result<(), String> {
    fs::create_dir_all(into).map_err(|error| io_error("making", into, &error))?;
    for entry in fs::read_dir(from).map_err(|error| io_error("reading", from, &error))? {
        let path = entry.map_err(|error| io_error("reading", from, &error))?.path();
        let extension = path.extension().and_then(|extension| extension.to_str());
        if matches!(extension, Some("md" | "png" | "svg")) {
            copy(&path, into)?;
        }
    }
    Ok(())
}

fn archive(options: &Options, binaries: &BuiltBinaries) -> Result<PathBuf, String> {
    let name = format!("etcdd-v{VERSION}-linux-{}", binaries.architecture.name);
    let debug_name = format!("{name}-debug");
    let dir = options.output.join(&name);
    let debug_dir = options.output.join(&debug_name);
    recreate_dir(&dir)?;
    recreate_dir(&debug_dir)?;
    for (_, binary) in BINARIES {
        binaries.copy_stripped(binary, &dir.join(binary), Some(&debug_dir))?;
        let page = manuals::manual_page(binaries, binary)?;
        write(&dir.join(format!("man/man1/{binary}.1")), &page)?;
        for (shell, script) in manuals::completions(binaries, binary)? {
            let extension = if shell == "powershell" { "ps1" } else { shell };
            write(&dir.join(format!("completions/{binary}.{extension}")), &script)?;
        }
    }
    write(&dir.join(licenses::FILE), &licenses::text(options, binaries.architecture)?)?;
    // Units and scripts written for etcd invoke the server as `etcd`. The symlink is relative, so
    // it still works when both files are moved.
    let link = dir.join("etcd");
    symlink("etcdd", &link).map_err(|error| io_error("making", &link, &error))?;
    for file in ["packaging/etcdd.conf", "packaging/etcdd.service"] {
        copy(&workspace_root().join(file), &dir)?;
    }
    copy_manual(&dir)?;
    let pack = |name: &str| {
        let archive = options.output.join(format!("{name}.tar.gz"));
        let mut tar = reproducible_tar(&options.output)?;
        run_command(tar.arg("--mode=go-w").arg("-czf").arg(&archive).arg(name)).map(|()| archive)
    };
    pack(&debug_name)?;
    pack(&name)
}

/// Returns the Unix time of the newest commit. In a source archive, it returns the modification
/// time of `Cargo.toml`, which `git archive` sets to the commit time.
pub(crate) fn commit_time() -> Result<String, String> {
    let manifest = workspace_root().join("Cargo.toml");
    let file = fs::metadata(&manifest).map_err(|error| io_error("reading", &manifest, &error))?;
    Ok(build::git(&["log", "-1", "--format=%ct"])?.unwrap_or_else(|| file.mtime().to_string()))
}

/// Returns a `tar` command for files in `dir` that produces reproducible archives: the order and
/// owners are fixed, and all files get the time of the newest commit.
pub(crate) fn reproducible_tar(dir: &Path) -> Result<Command, String> {
    let mut tar = Command::new("tar");
    tar.args(["--sort=name", "--owner=0", "--group=0", "--numeric-owner"]);
    tar.arg(format!("--mtime=@{}", commit_time()?)).arg("-C").arg(dir);
    Ok(tar)
}

#[cfg(test)]
mod tests {
    use crate::build::metadata;

    #[test]
    fn the_default_binaries_include_the_postgresql_journal() {
        let packages = metadata().expect("Cargo reads the workspace").packages;
        for name in ["etcdd", "etcdd-etcdutl"] {
            let package = packages.iter().find(|package| *package.name == *name);
            let defaults = &package.expect("the program has a package").features["default"];
            assert!(defaults.iter().any(|feature| feature == "journal-postgres"), "{name}");
        }
    }
}
