//! The options of the tasks `dist`, `image` and `packages`, and the build that they choose.

use std::env;
use std::path::{self, Path, PathBuf};
use std::process::Command;

use super::programs::{Architecture, GLIBC_MIN, PROGRAMS, Programs};
use crate::build::{failed, finish, git, metadata, output, rustc, target};

/// The version of etcdd, which all packages of the workspace have.
pub(crate) const VERSION: &str = env!("CARGO_PKG_VERSION");

/// The Cargo profile of archives, images, packages and benchmarks.
pub(crate) const PROFILE: &str = "optimized";

pub(crate) struct Options {
    pub(super) architecture: &'static Architecture,
    /// Whether the C compiler of this machine builds, so that the programs need its glibc.
    is_native: bool,
    profile: String,
    /// Features to enable in addition to the defaults, separated by commas.
    features: String,
    /// The folder with the programs. If it is `None`, they are built.
    binaries: Option<PathBuf>,
    /// The folder for the result.
    pub(crate) output: PathBuf,
}

impl Options {
    pub(crate) fn read(arguments: &[String]) -> Result<Self, String> {
        let mut options = Self {
            architecture: Architecture::of_this_machine()?,
            is_native: false,
            profile: PROFILE.to_owned(),
            features: String::new(),
            binaries: None,
            output: target()?.join("dist"),
        };
        // Commands run in the root of the workspace, and the caller may be in another folder.
        let absolute =
            |path| path::absolute(path).map_err(|error| failed("finding", Path::new(path), &error));
        for argument in arguments {
            match argument.split_once('=') {
                Some(("--arch", name)) => options.architecture = Architecture::named(name)?,
                Some(("--binaries", path)) => options.binaries = Some(absolute(path)?),
                Some(("--features", list)) => list.clone_into(&mut options.features),
                Some(("--output", path)) => options.output = absolute(path)?,
                Some(("--profile", name)) => name.clone_into(&mut options.profile),
                None if argument == "--native" => options.is_native = true,
                _ => return Err(format!("unknown argument {argument}; `cargo xtask` lists them")),
            }
        }
        // RocksDB is built with the C++ compiler of this machine, and needs its libstdc++.
        let needs_cxx = |feature: &str| feature == "parts" || feature.ends_with("-rocksdb");
        options.is_native |= options.features.split(',').any(needs_cxx);
        if options.is_native && options.architecture.is_foreign() && options.binaries.is_none() {
            return Err("--native and RocksDB need a machine of that architecture".to_owned());
        }
        Ok(options)
    }

    /// The programs. Builds them if no folder was given.
    pub(crate) fn programs(&self) -> Result<Programs, String> {
        if let Some(binaries) = &self.binaries {
            return Programs::find(binaries.clone());
        }
        // This is checked first, because the build takes long.
        self.architecture.install_emulator()?;
        let mut folder = target()?;
        let mut build = if self.is_native {
            let mut cargo = Command::new(env!("CARGO"));
            cargo.arg("build");
            cargo
        } else {
            folder.push(self.architecture.target());
            zig_build(self.architecture)?
        };
        // Zig would remove the names of functions together with the debug information.
        build.args(PROGRAMS.map(|(package, _)| {
            format!("--config=profile.{}.package.{package}.strip=\"none\"", self.profile)
        }));
        if env::var_os("ETCDD_COMMIT").is_none() {
            let commit = git(&["describe", "--always", "--abbrev=9", "--dirty", "--exclude=*"])?;
            build.envs(commit.map(|commit| ("ETCDD_COMMIT", commit)));
        }
        finish(build.args(["--locked", "--profile", &self.profile]).args(self.selection()?))?;
        folder.push(if self.profile == "dev" { "debug" } else { &self.profile });
        let programs = Programs::find(folder)?;
        let needed = programs.glibc()?;
        if !self.is_native && needed > GLIBC_MIN {
            return Err(format!("the programs need glibc 2.{needed} instead of 2.{GLIBC_MIN}"));
        }
        Ok(programs)
    }

    /// The arguments for Cargo that choose the packages and their features. One build of all three
    /// compiles each library once.
    pub(crate) fn selection(&self) -> Result<Vec<String>, String> {
        let mut arguments = Vec::from(PROGRAMS.map(|(package, _)| format!("--package={package}")));
        let packages = metadata()?.packages;
        // Those who use a release cannot add features, and the chart accepts each kind of bucket.
        let features = self.features.split(',').chain(["azure", "gcs"]);
        for feature in features.filter(|feature| !feature.is_empty()) {
            // Not every package has every feature.
            let having = packages.iter().filter(|package| {
                PROGRAMS.iter().any(|(name, _)| *package.name == **name)
                    && package.features.contains_key(feature)
            });
            let before = arguments.len();
            arguments
                .extend(having.map(|package| format!("--features={}/{feature}", package.name)));
            if arguments.len() == before {
                return Err(format!("no program has the feature {feature:?}"));
            }
        }
        Ok(arguments)
    }
}

/// The command that builds with Zig's C compiler, which links against any version of glibc.
fn zig_build(architecture: &Architecture) -> Result<Command, String> {
    let installed = finish(Command::new("packaging/setup").arg("zig"));
    installed.map_err(|error| format!("{error}; --native builds without Zig"))?;
    let target = architecture.target();
    let libraries = output(rustc().args(["--print=target-libdir", "--target", &target]))?;
    if !Path::new(libraries.trim()).exists() {
        finish(Command::new("rustup").args(["target", "add", &target]))?;
    }
    let programs = harness::tools_folder().join("zig/bin");
    let mut build = Command::new(programs.join("cargo-zigbuild"));
    build.env("CARGO_ZIGBUILD_PYTHON_PATH", programs.join("python"));
    build.args(["zigbuild", &format!("--target={target}.2.{GLIBC_MIN}")]);
    Ok(build)
}
