//! The options of the tasks `dist`, `image` and `packages`, and the build that they choose.

use std::env;
use std::path::{self, Path, PathBuf};
use std::process::Command;

use super::binaries::{Architecture, BINARIES, BuiltBinaries, GLIBC_MIN};
use crate::build::{git, io_error, metadata, output, run_command, rustc, target};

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
    prebuilt_dir: Option<PathBuf>,
    /// The folder for the result.
    pub(crate) output: PathBuf,
}

impl Options {
    pub(crate) fn read(arguments: &[String]) -> Result<Self, String> {
        let mut options = Self {
            architecture: Architecture::host()?,
            is_native: false,
            profile: PROFILE.to_owned(),
            features: String::new(),
            prebuilt_dir: None,
            output: target()?.join("dist"),
        };
        // Commands run in the root of the workspace, and the caller may be in another folder.
        let absolute = |path| {
            path::absolute(path).map_err(|error| io_error("finding", Path::new(path), &error))
        };
        for argument in arguments {
            match argument.split_once('=') {
                Some(("--arch", name)) => options.architecture = Architecture::named(name)?,
                Some(("--binaries", path)) => options.prebuilt_dir = Some(absolute(path)?),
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
        if options.is_native && options.architecture.is_foreign() && options.prebuilt_dir.is_none()
        {
            return Err("--native and RocksDB need a machine of that architecture".to_owned());
        }
        Ok(options)
    }

    /// The programs. Builds them if no folder was given.
    pub(crate) fn binaries(&self) -> Result<BuiltBinaries, String> {
        if let Some(dir) = &self.prebuilt_dir {
            return BuiltBinaries::find(dir.clone());
        }
        // This is checked first, because the build takes long.
        self.architecture.install_emulator()?;
        let mut bin_dir = target()?;
        let mut build = if self.is_native {
            let mut cargo = Command::new(env!("CARGO"));
            cargo.arg("build");
            cargo
        } else {
            bin_dir.push(self.architecture.target());
            zig_build(self.architecture)?
        };
        // Zig would remove the names of functions together with the debug information.
        build.args(BINARIES.map(|(package, _)| {
            format!("--config=profile.{}.package.{package}.strip=\"none\"", self.profile)
        }));
        if env::var_os("ETCDD_COMMIT").is_none() {
            let commit = git(&["describe", "--always", "--abbrev=9", "--dirty", "--exclude=*"])?;
            build.envs(commit.map(|commit| ("ETCDD_COMMIT", commit)));
        }
        run_command(
            build.args(["--locked", "--profile", &self.profile]).args(self.cargo_selection()?),
        )?;
        bin_dir.push(if self.profile == "dev" { "debug" } else { &self.profile });
        let binaries = BuiltBinaries::find(bin_dir)?;
        let needed = binaries.glibc_minor()?;
        if !self.is_native && needed > GLIBC_MIN {
            return Err(format!("the programs need glibc 2.{needed} instead of 2.{GLIBC_MIN}"));
        }
        Ok(binaries)
    }

    /// The arguments for Cargo that choose the packages and their features. One build of all three
    /// compiles each library once.
    pub(crate) fn cargo_selection(&self) -> Result<Vec<String>, String> {
        let mut arguments = Vec::from(BINARIES.map(|(package, _)| format!("--package={package}")));
        let packages = metadata()?.packages;
        // Those who use a release cannot add features, and the chart accepts each kind of bucket.
        let features = self.features.split(',').chain(["azure", "gcs"]);
        for feature in features.filter(|feature| !feature.is_empty()) {
            // Not every package has every feature.
            let with_feature = packages.iter().filter(|package| {
                BINARIES.iter().any(|(name, _)| *package.name == **name)
                    && package.features.contains_key(feature)
            });
            let before = arguments.len();
            arguments.extend(
                with_feature.map(|package| format!("--features={}/{feature}", package.name)),
            );
            if arguments.len() == before {
                return Err(format!("no program has the feature {feature:?}"));
            }
        }
        Ok(arguments)
    }
}

/// The command that builds with Zig's C compiler, which links against any version of glibc.
fn zig_build(architecture: &Architecture) -> Result<Command, String> {
    let installed = run_command(Command::new("packaging/setup").arg("zig"));
    installed.map_err(|error| format!("{error}; --native builds without Zig"))?;
    let target = architecture.target();
    let libraries = output(rustc().args(["--print=target-libdir", "--target", &target]))?;
    if !Path::new(libraries.trim()).exists() {
        run_command(Command::new("rustup").args(["target", "add", &target]))?;
    }
    let zig_dir = harness::tools_dir().join("zig/bin");
    let mut build = Command::new(zig_dir.join("cargo-zigbuild"));
    build.env("CARGO_ZIGBUILD_PYTHON_PATH", zig_dir.join("python"));
    build.args(["zigbuild", &format!("--target={target}.2.{GLIBC_MIN}")]);
    Ok(build)
}
