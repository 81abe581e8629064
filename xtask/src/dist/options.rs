//! Parses the options of the `dist`, `image` and `packages` tasks, and builds the binaries
//! accordingly.

use std::env;
use std::path::{self, Path, PathBuf};
use std::process::Command;

use super::binaries::{Architecture, BINARIES, BuiltBinaries, GLIBC_MIN};
use crate::build::{git, io_error, metadata, output, run_command, rustc, target};

/// The version of etcdd, which all workspace packages share.
pub(crate) const VERSION: &str = env!("CARGO_PKG_VERSION");

/// The Cargo profile for archives, images, packages and benchmarks.
pub(crate) const PROFILE: &str = "optimized";

pub(crate) struct Options {
    pub(super) architecture: &'static Architecture,
    /// Whether to use the host's C compiler instead of Zig's. The binaries then require the host's
    /// glibc version.
    is_native: bool,
    profile: String,
    /// Features to enable in addition to the defaults, separated by commas.
    features: String,
    /// A directory with prebuilt binaries. If it is `None`, the binaries are built.
    prebuilt_dir: Option<PathBuf>,
    /// The output directory.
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
        // Make paths absolute, because commands run in the workspace root, not the caller's
        // directory.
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
        // RocksDB is built with the host's C++ compiler, and needs the host's libstdc++.
        let needs_cxx = |feature: &str| feature == "parts" || feature.ends_with("-rocksdb");
        options.is_native |= options.features.split(',').any(needs_cxx);
        if options.is_native && options.architecture.is_foreign() && options.prebuilt_dir.is_none()
        {
            return Err("--native and RocksDB need a machine of that architecture".to_owned());
        }
        Ok(options)
    }

    /// Returns the binaries, building them unless `--binaries` was given.
    pub(crate) fn binaries(&self) -> Result<BuiltBinaries, String> {
        if let Some(dir) = &self.prebuilt_dir {
            return BuiltBinaries::find(dir.clone());
        }
        // Do this first, so that a failure is reported before the slow build.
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
        // Zig would strip function names along with the debug information.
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

    /// Returns the Cargo arguments that select the packages and their features. Building all three
    /// packages together compiles each library only once.
    pub(crate) fn cargo_selection(&self) -> Result<Vec<String>, String> {
        let mut arguments = Vec::from(BINARIES.map(|(package, _)| format!("--package={package}")));
        let packages = metadata()?.packages;
        // Always include Azure and GCS: users of a release cannot add features, and the Helm chart
        // accepts every kind of bucket.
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

/// Returns a build command that uses Zig's C compiler, which can link against any glibc version.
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
