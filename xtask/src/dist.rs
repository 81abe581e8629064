//! `cargo xtask dist`: creates the release archive. It contains the programs, a systemd unit with a
//! sample configuration, and scripts for shell completion. As in etcd's archives, all files are in
//! one folder, whose name contains the version.

use std::fs;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};
use std::process::Command;

use crate::build::{self, finish, metadata, top};

pub(crate) const DOES: &str = "create the archive etcdd-v<version>-<os>-<arch>.tar.gz: \
    [--features=PARTS] [--binaries=FOLDER] [--output=FOLDER]";

/// The packages and the names of their programs.
pub(crate) const PROGRAMS: [(&str, &str); 3] =
    [("etcdd", "etcdd"), ("etcdd-etcdctl", "etcdctl"), ("etcdd-etcdutl", "etcdutl")];

/// The programs that have completion scripts, and the shells with the extensions of their scripts.
const COMPLETED: [&str; 2] = ["etcdctl", "etcdutl"];
const SHELLS: [(&str, &str); 4] =
    [("bash", "bash"), ("fish", "fish"), ("powershell", "ps1"), ("zsh", "zsh")];

/// The files of the repository that are copied into the archive.
const FILES: [&str; 6] = [
    "ARCHITECTURE.md",
    "CONTRIBUTING.md",
    "LICENSE",
    "README.md",
    "packaging/etcdd.conf",
    "packaging/etcdd.service",
];

/// The folders whose pages and pictures are copied, because the README links to them.
const PAGES: [&str; 2] = ["benches", "docs"];

pub(crate) fn run(arguments: &[String]) -> Result<(), String> {
    println!("{}", archive(&Options::read(arguments)?)?.display());
    Ok(())
}

/// The options of the tasks `dist` and `image`.
pub(crate) struct Options {
    /// Features to enable in addition to the defaults, separated by commas.
    features: Option<String>,
    /// The folder with the programs. If it is `None`, they are built.
    binaries: Option<PathBuf>,
    /// The folder for the result.
    pub(crate) output: PathBuf,
}

impl Options {
    pub(crate) fn read(arguments: &[String]) -> Result<Self, String> {
        let (mut features, mut binaries, mut output) = (None, None, None);
        for argument in arguments {
            match argument.split_once('=') {
                Some(("--features", value)) => features = Some(value.to_owned()),
                Some(("--binaries", value)) => binaries = Some(PathBuf::from(value)),
                Some(("--output", value)) => output = Some(PathBuf::from(value)),
                _ => return Err(format!("unknown argument {argument}; usage: {DOES}")),
            }
        }
        let output = match output {
            Some(output) => output,
            None => build::target()?.join("dist"),
        };
        Ok(Self { features, binaries, output })
    }

    /// Options for programs that are already built.
    pub(crate) fn of_built(binaries: PathBuf, output: PathBuf) -> Self {
        Self { features: None, binaries: Some(binaries), output }
    }

    /// The folder with the programs. Builds them in the release profile if no folder was given.
    pub(crate) fn programs(&self) -> Result<PathBuf, String> {
        if let Some(binaries) = &self.binaries {
            return Ok(binaries.clone());
        }
        for (package, features) in self.features_by_program()? {
            finish(&mut release_build(package, &features))?;
        }
        Ok(build::target()?.join("release"))
    }

    /// The features to enable for each package. Not every package has every feature.
    pub(crate) fn features_by_program(&self) -> Result<Vec<(&'static str, String)>, String> {
        let wanted: Vec<&str> = self.features.iter().flat_map(|all| all.split(',')).collect();
        let packages = metadata()?.packages;
        let having = |feature: &str, name: &str| {
            let mut named = packages.iter().filter(|package| *package.name == *name);
            named.any(|package| package.features.contains_key(feature))
        };
        let unknown = |feature: &&&str| !PROGRAMS.iter().any(|(name, _)| having(feature, name));
        if let Some(feature) = wanted.iter().find(unknown) {
            return Err(format!("no program has the feature {feature:?}"));
        }
        let of = |name| {
            let own: Vec<&str> =
                wanted.iter().copied().filter(|feature| having(feature, name)).collect();
            own.join(",")
        };
        Ok(PROGRAMS.iter().map(|(name, _)| (*name, of(name))).collect())
    }
}

/// The command that builds a package in the release profile, with these further features.
pub(crate) fn release_build(package: &str, features: &str) -> Command {
    let mut build = Command::new(env!("CARGO"));
    build.args(["build", "--release", "--package", package, "--features", features]);
    build
}

fn copy_pages(from: &Path, into: &Path) -> Result<(), String> {
    fs::create_dir_all(into).map_err(|error| failed("making", into, &error))?;
    for entry in fs::read_dir(from).map_err(|error| failed("reading", from, &error))? {
        let path = entry.map_err(|error| failed("reading", from, &error))?.path();
        let extension = path.extension().and_then(|extension| extension.to_str());
        if matches!(extension, Some("md" | "png" | "svg")) {
            copy(&path, into)?;
        }
    }
    Ok(())
}

fn archive(options: &Options) -> Result<PathBuf, String> {
    let programs = options.programs()?;
    let name = format!("etcdd-v{}-{}", version()?, platform());
    let folder = options.output.join(&name);
    if folder.exists() {
        fs::remove_dir_all(&folder).map_err(|error| failed("removing", &folder, &error))?;
    }
    let completions = folder.join("completions");
    fs::create_dir_all(&completions).map_err(|error| failed("making", &completions, &error))?;
    for (_, program) in PROGRAMS {
        copy(&programs.join(program), &folder)?;
    }
    // Units and scripts that were written for etcd call this name. The link is relative, so it
    // still works when both files are moved.
    let link = folder.join("etcd");
    symlink("etcdd", &link).map_err(|error| failed("making", &link, &error))?;
    for file in FILES {
        copy(&top().join(file), &folder)?;
    }
    for pages in PAGES {
        copy_pages(&top().join(pages), &folder.join(pages))?;
    }
    for program in COMPLETED {
        for (shell, ending) in SHELLS {
            let script = completion(&programs.join(program), shell)?;
            let path = completions.join(format!("{program}.{ending}"));
            fs::write(&path, script).map_err(|error| failed("writing", &path, &error))?;
        }
    }
    let archive = options.output.join(format!("{name}.tar.gz"));
    let mut tar = reproducible_tar(&options.output)?;
    finish(tar.arg("--mode=go-w").arg("-czf").arg(&archive).arg(&name))?;
    Ok(archive)
}

/// The version of etcdd.
pub(crate) fn version() -> Result<String, String> {
    let packages = metadata()?.packages;
    let etcdd = packages.iter().find(|package| *package.name == *"etcdd");
    etcdd
        .map(|package| package.version.to_string())
        .ok_or_else(|| "the workspace has no package etcdd".to_owned())
}

/// The operating system and the architecture, with the names that Go uses.
pub(crate) fn platform() -> String {
    format!("{}-{}", std::env::consts::OS, architecture())
}

/// The architecture, with the name that Go uses.
pub(crate) fn architecture() -> &'static str {
    match std::env::consts::ARCH {
        "x86_64" => "amd64",
        "aarch64" => "arm64",
        other => other,
    }
}

/// A `tar` command for files in this folder. Order, owners and times are fixed, so that equal
/// contents give equal archives. All files get the time of the newest commit.
pub(crate) fn reproducible_tar(folder: &Path) -> Result<Command, String> {
    let committed = build::output(Command::new("git").args(["log", "-1", "--format=%ct"]))?;
    let mut tar = Command::new("tar");
    tar.args(["--sort=name", "--owner=0", "--group=0", "--numeric-owner"]);
    tar.arg(format!("--mtime=@{}", committed.trim())).arg("-C").arg(folder);
    Ok(tar)
}

fn completion(program: &Path, shell: &str) -> Result<String, String> {
    build::output(Command::new(program).args(["completion", shell]))
}

pub(crate) fn copy(file: &Path, folder: &Path) -> Result<(), String> {
    let name = file.file_name().ok_or_else(|| format!("{} is not a file", file.display()))?;
    let copied = fs::copy(file, folder.join(name));
    copied.map(drop).map_err(|error| failed("copying", file, &error))
}

/// The message for a failed operation on a file or folder.
pub(crate) fn failed(doing: &str, path: &Path, error: &std::io::Error) -> String {
    format!("{doing} {}: {error}", path.display())
}

#[cfg(test)]
mod tests {
    use crate::build::metadata;

    /// Tests of the archive and the image get programs with more features than the defaults.
    #[test]
    fn the_default_programs_have_the_journal_in_postgresql() {
        let packages = metadata().expect("Cargo reads the workspace").packages;
        for name in ["etcdd", "etcdd-etcdutl"] {
            let package = packages.iter().find(|package| *package.name == *name);
            let defaults = &package.expect("the program has a package").features["default"];
            assert!(defaults.iter().any(|feature| feature == "journal-postgres"), "{name}");
        }
    }
}
