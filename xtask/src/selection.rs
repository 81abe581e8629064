//! The sets of packages and features that tests are built with.
//!
//! Cargo resolves library features separately for each set, and recompiles a library if its
//! features differ. Each additional set therefore costs minutes of build time.

use std::path::PathBuf;
use std::process::Command;
use std::sync::LazyLock;

use crate::build::{cargo, copy, install, metadata, recreate_dir, run_command, target};

#[derive(Clone, Copy)]
pub(crate) struct PackageSet {
    /// Package names, separated by spaces. `DEFAULT` stands for the default members.
    packages: &'static str,
    flags: &'static str,
}

impl PackageSet {
    /// The packages that plain `cargo test` selects.
    pub(crate) const DEFAULT: Self = Self { packages: "DEFAULT", flags: "" };

    /// The set for single test targets of the black-box tests, the nemesis and the simulator. It
    /// includes the default members, so that it reuses the libraries that `cargo test` has
    /// compiled.
    pub(crate) const DRIVERS: Self =
        Self { packages: "DEFAULT etcdd-integration etcdd-nemesis etcdd-sim", flags: "" };

    /// The optional components, and the packages whose tests use them.
    pub(crate) const COMPONENTS: Self = Self {
        packages: "etcdd etcdd-etcdctl etcdd-etcdutl etcdd-member etcdd-server etcdd-examples \
            etcdd-replica etcdd-fuzz etcdd-backend-fjall etcdd-backend-redb etcdd-backend-rocksdb \
            etcdd-backend-sled etcdd-keyedlog etcdd-raftlog-rocksdb etcdd-raftlog-sled \
            etcdd-store-rocksdb etcdd-store-sled etcdd-consensus-raftrs etcdd-transport-quic",
        flags: "--features=parts,azure,gcs",
    };

    /// The examples and the manual's snippets, with the libraries that `cargo test` has compiled.
    pub(crate) const EXAMPLES: Self = Self { packages: "DEFAULT etcdd-examples", flags: "" };

    /// The load generator, and the test libraries that it uses.
    pub(crate) const TOOLS: Self =
        Self { packages: "etcdd-integration etcdd-load etcdd-nemesis etcdd-powercut", flags: "" };

    /// The default Raft log, for the power cuts that must detect a planted bug.
    pub(crate) const PLANTED_WAL: Self =
        Self { packages: "etcdd-raftlog-wal", flags: "--features=planted" };
    /// The simulator. Planted bugs are inactive unless a run enables one, so a single build serves
    /// all long simulations.
    pub(crate) const SIMULATOR: Self =
        Self { packages: "etcdd-sim", flags: "--release --features=planted" };

    pub(crate) const XTASK: Self = Self { packages: "xtask", flags: "" };

    /// Returns a Cargo command, such as `build --bins`, for this set.
    pub(crate) fn cargo(self, command: &str) -> Command {
        let mut cargo = cargo(&format!("{command} {}", self.flags));
        cargo.args(self.packages().map(|name| format!("--package={name}")));
        cargo
    }

    pub(crate) fn packages(self) -> impl Iterator<Item = &'static str> {
        static DEFAULT: LazyLock<Vec<String>> = LazyLock::new(|| {
            let workspace = metadata().expect("Cargo has just built xtask from this workspace");
            workspace.workspace_default_packages().iter().map(|it| it.name.to_string()).collect()
        });
        self.packages.split_whitespace().flat_map(|name| match name {
            "DEFAULT" => DEFAULT.iter().map(String::as_str).collect(),
            name => vec![name],
        })
    }
}

/// A build of `etcdd`, `etcdctl` and `etcdutl` for black-box tests.
#[derive(Clone, Copy)]
pub(crate) enum ServerBuild {
    /// The default features, unoptimized.
    Debug,
    /// The release build that the README describes.
    Release,
    /// All components that need no C++ compiler, unoptimized.
    RustComponents,
    /// All components, unoptimized.
    AllComponents,
    /// Like `Debug`, with the planted bug that the `ETCDD_PLANTED` environment variable names.
    Planted,
}

impl ServerBuild {
    /// Builds the binaries, and returns their directory.
    pub(crate) fn build(self) -> Result<PathBuf, String> {
        let (mut build, directory) = match self {
            Self::Debug => (cargo("build"), "debug"),
            Self::Release => (cargo("build --release"), "release"),
            Self::RustComponents => (cargo("build --features=parts-in-rust"), "debug"),
            Self::Planted => return build_with_planted_bugs(),
            Self::AllComponents => {
                install("compilers")?;
                // Including a test target gives the libraries the same features as in `cargo test`.
                (PackageSet::COMPONENTS.cargo("build --bins --test=usage"), "debug")
            }
        };
        run_command(&mut build)?;
        Ok(target()?.join(directory))
    }
}

/// Builds the binaries into their own directory, so that no other test can start them by mistake.
fn build_with_planted_bugs() -> Result<PathBuf, String> {
    let built = target()?.join("debug");
    let directory = target()?.join("planted");
    recreate_dir(&directory)?;
    run_command(&mut cargo("build --features=etcdd-api/planted"))?;
    let binaries = ["etcdd", "etcdctl", "etcdutl"];
    binaries.iter().try_for_each(|binary| copy(&built.join(binary), &directory))?;
    // This replaces the binaries with planted bugs in Cargo's directory.
    ServerBuild::Debug.build()?;
    Ok(directory)
}
