//! `cargo xtask pgo`: builds the server with profile-guided optimization.
//!
//! ```text
//!   build with counters ──► etcdd-load train ──► llvm-profdata merge ──► build with the profile
//! ```
//!
//! A profile is valid only for the compiler, features and source that produced it, so the
//! repository stores none.

use std::env;
use std::path::{Path, PathBuf};
use std::process::Command;

use crate::build::{self, copy, output, recreate_dir, run_command, rustc, usage};
use crate::dist::binaries::BINARIES;
use crate::dist::options::{Options, PROFILE};

pub(crate) const SUMMARY: &str = "build the programs, and optimize etcdd with a profile of the \
    usual loads: [--features=PARTS]";

pub(crate) fn run(arguments: &[String]) -> Result<(), String> {
    if arguments.iter().any(|argument| !argument.starts_with("--features=")) {
        usage("pgo [--features=PARTS]");
    }
    let selection = Options::read(arguments)?.cargo_selection()?;
    let compiler = Compiler::find()?;
    // Do this first, so that a failure is reported before the slow builds.
    let profdata = compiler.profdata()?;
    let target = build::target()?;
    let dir = target.join("pgo");
    let [instrumented, counts, optimized, binaries] =
        ["counting", "counts", "optimized", "programs"].map(|name| dir.join(name));
    // Cargo would reuse libraries that were optimized with an earlier profile.
    recreate_dir(&optimized)?;
    recreate_dir(&counts)?;

    let flags = [format!("-Cprofile-generate={}", counts.display()), "-Cdebuginfo=0".to_owned()];
    let server = compiler.build_server(&selection, &flags, &instrumented)?;
    run_command(&mut optimized_build(&["--package=etcdd-load".to_owned()]))?;
    let mut train = Command::new(target.join(PROFILE).join("etcdd-load"));
    run_command(
        train
            .env_remove("LLVM_PROFILE_FILE")
            .arg("train")
            .arg(format!("--bin={}", server.display())),
    )?;
    let profile = dir.join("etcdd.profdata");
    run_command(Command::new(profdata).args(["merge", "--output"]).arg(&profile).arg(&counts))?;

    let flags = [
        format!("-Cprofile-use={}", profile.display()),
        // Without this flag, the linker scatters hot functions among cold ones.
        "-Clink-arg=-Wl,-z,keep-text-section-prefix".to_owned(),
    ];
    let server = compiler.build_server(&selection, &flags, &optimized)?;
    recreate_dir(&binaries)?;
    copy(&server, &binaries)?;
    for (_, binary) in &BINARIES[1..] {
        run_command(optimized_build(&selection).args(["--bin", binary]))?;
        copy(&target.join(PROFILE).join(binary), &binaries)?;
    }
    println!("{}", binaries.display());
    Ok(())
}

/// The Rust compiler that Cargo uses.
#[derive(Debug, PartialEq, Eq)]
struct Compiler {
    /// The host's target triple.
    host: String,
    /// The major version of the compiler's LLVM.
    llvm: String,
}

impl Compiler {
    fn find() -> Result<Self, String> {
        let text = output(rustc().args(["--version", "--verbose"]))?;
        Self::parse(&text).ok_or_else(|| format!("rustc names no host or no LLVM: {text}"))
    }

    fn parse(version: &str) -> Option<Self> {
        let host = version.lines().find_map(|line| line.strip_prefix("host: "))?;
        Some(Self { host: host.to_owned(), llvm: llvm_major(version)?.to_owned() })
    }

    /// Finds an `llvm-profdata` that matches the compiler's LLVM version. Other versions cannot
    /// read its raw profiles.
    fn profdata(&self) -> Result<PathBuf, String> {
        let sysroot = output(rustc().arg("--print=sysroot"))?;
        let Self { host, llvm } = self;
        let candidates = [
            format!("{}/lib/rustlib/{host}/bin/llvm-profdata", sysroot.trim()),
            format!("llvm-profdata-{llvm}"),
            "llvm-profdata".to_owned(),
        ];
        let is_compatible = |binary: &String| {
            let version = output(Command::new(binary).arg("--version"));
            version.is_ok_and(|text| llvm_major(&text) == Some(llvm))
        };
        candidates.into_iter().find(is_compatible).map(PathBuf::from).ok_or_else(|| {
            format!(
                "llvm-profdata {llvm} is missing; run `rustup component add llvm-tools`, or \
                 install Debian's package llvm-{llvm}"
            )
        })
    }

    /// Builds the server in the target directory `dir`, with `flags` appended to `RUSTFLAGS`.
    /// Returns the path of the binary.
    fn build_server(
        &self,
        selection: &[String],
        flags: &[String],
        dir: &Path,
    ) -> Result<PathBuf, String> {
        let inherited = env::var("RUSTFLAGS").unwrap_or_default();
        let flags: Vec<&str> =
            inherited.split_whitespace().chain(flags.iter().map(String::as_str)).collect();
        let mut build = optimized_build(selection);
        build.args(["--bin", BINARIES[0].1]);
        // With `--target`, the flags do not apply to build scripts and macros.
        build.args(["--target", &self.host, "--target-dir"]).arg(dir);
        // Unlike `RUSTFLAGS`, this environment variable allows spaces in paths.
        run_command(build.env("CARGO_ENCODED_RUSTFLAGS", flags.join("\x1f")))?;
        Ok(dir.join(&self.host).join(PROFILE).join(BINARIES[0].1))
    }
}

fn optimized_build(selection: &[String]) -> Command {
    let mut build = Command::new(env!("CARGO"));
    build.args(["build", "--profile", PROFILE]).args(selection);
    build
}

/// Parses the major LLVM version from the output of `rustc --version --verbose` or of an LLVM tool.
fn llvm_major(text: &str) -> Option<&str> {
    let (_, rest) = text.split_once("LLVM version")?;
    Some(rest.trim_start_matches([':', ' ']).split_once('.')?.0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_version_of_llvm_is_found_in_the_output_of_the_compiler_and_of_its_tools() {
        let rustc = "rustc 1.95.0\nhost: x86_64-unknown-linux-gnu\nLLVM version: 22.1.2\n";
        let host = "x86_64-unknown-linux-gnu".to_owned();
        let llvm = "22".to_owned();
        assert_eq!(Compiler::parse(rustc), Some(Compiler { host, llvm }));
        assert_eq!(Compiler::parse("rustc 1.95.0\n"), None);
        assert_eq!(llvm_major("Debian LLVM version 22.1.8\n  Optimized build.\n"), Some("22"));
        assert_eq!(llvm_major("LLVM:\n  LLVM version 23.0.1-rust-1.97.0-stable\n"), Some("23"));
    }
}
