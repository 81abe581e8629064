//! Inspects, runs and strips the built `etcdd`, `etcdctl` and `etcdutl` binaries, which may be
//! cross-compiled for another architecture.

use std::env;
use std::fs::File;
use std::io::Read;
use std::path::{Path, PathBuf};
use std::process::Command;

use crate::build::{io_error, output, run_command, rustc};

/// The Cargo packages, and the names of their binaries.
pub(crate) const BINARIES: [(&str, &str); 3] =
    [("etcdd", "etcdd"), ("etcdd-etcdctl", "etcdctl"), ("etcdd-etcdutl", "etcdutl")];

/// The minor version of the oldest glibc that Rust supports, 2.17.
pub(crate) const GLIBC_MIN: u32 = 17;

static ARCHITECTURES: [Architecture; 2] = [
    Architecture { name: "amd64", processor: "x86_64", elf_machine: 62 },
    Architecture { name: "arm64", processor: "aarch64", elf_machine: 183 },
];

pub(crate) struct Architecture {
    /// The name in Go, Debian and container images.
    pub(crate) name: &'static str,
    /// The name in Rust and QEMU.
    processor: &'static str,
    /// The value of `e_machine` in the ELF header.
    elf_machine: u16,
}

impl Architecture {
    pub(crate) fn named(name: &str) -> Result<&'static Self, String> {
        let known = ARCHITECTURES.iter().find(|one| name == one.name || name == one.processor);
        known.ok_or_else(|| format!("unknown architecture {name:?}: expected amd64 or arm64"))
    }

    pub(crate) fn host() -> Result<&'static Self, String> {
        Self::named(env::consts::ARCH)
    }

    pub(crate) fn is_foreign(&self) -> bool {
        self.processor != env::consts::ARCH
    }

    /// Returns the Rust target triple for Linux on this architecture.
    pub(crate) fn target(&self) -> String {
        format!("{}-unknown-linux-gnu", self.processor)
    }

    /// Returns the root directory under which binaries of this architecture find their shared
    /// libraries.
    pub(crate) fn sysroot(&self) -> PathBuf {
        if self.is_foreign() {
            format!("/usr/{}-linux-gnu", self.processor).into()
        } else {
            "/".into()
        }
    }

    /// Returns the command prefix that runs a binary under QEMU. It is empty for the host's
    /// architecture.
    pub(crate) fn emulator(&self) -> Vec<String> {
        let sysroot = self.sysroot().display().to_string();
        let prefix = [format!("qemu-{}", self.processor), "-L".to_owned(), sysroot];
        if self.is_foreign() { prefix.into() } else { Vec::new() }
    }

    pub(super) fn install_emulator(&self) -> Result<(), String> {
        if !self.is_foreign() {
            return Ok(());
        }
        run_command(Command::new("packaging/setup").args(["emulator", self.name, self.processor]))
    }
}

pub(crate) struct BuiltBinaries {
    pub(crate) dir: PathBuf,
    pub(crate) architecture: &'static Architecture,
}

impl BuiltBinaries {
    /// Finds the binaries in `dir`, and detects their architecture from the server's ELF header.
    pub(super) fn find(dir: PathBuf) -> Result<Self, String> {
        let server = dir.join("etcdd");
        let mut header = [0; 20];
        let read = File::open(&server).and_then(|mut file| file.read_exact(&mut header));
        read.map_err(|error| io_error("reading", &server, &error))?;
        let machine = u16::from_le_bytes([header[18], header[19]]);
        let architecture = ARCHITECTURES.iter().find(|one| one.elf_machine == machine);
        let architecture =
            architecture.filter(|_| header.starts_with(b"\x7fELF")).ok_or_else(|| {
                format!("{} is no program for Linux on amd64 or arm64", server.display())
            })?;
        architecture.install_emulator()?;
        Ok(Self { dir, architecture })
    }

    /// Runs a binary with space-separated arguments, and returns its stdout.
    pub(crate) fn output(&self, binary: &str, arguments: &str) -> Result<String, String> {
        output(self.command(&[], binary).args(arguments.split_whitespace()))
    }

    /// Returns the paths of a binary's shared libraries and dynamic linker, relative to the
    /// [sysroot](Architecture::sysroot).
    pub(crate) fn libraries(&self, binary: &str) -> Result<Vec<String>, String> {
        let listed = output(&mut self.command(&["LD_TRACE_LOADED_OBJECTS=1"], binary))?;
        let paths = listed.lines().filter_map(|line| {
            // A line is `NAME => PATH (ADDRESS)` or `PATH (ADDRESS)`. The kernel's vDSO has no
            // path.
            line.split_whitespace().find_map(|word| word.strip_prefix('/')).map(str::to_owned)
        });
        Ok(paths.collect())
    }

    /// Returns the minor version of the oldest glibc on which all the binaries run.
    pub(crate) fn glibc_minor(&self) -> Result<u32, String> {
        let paths = BINARIES.map(|(_, binary)| self.dir.join(binary));
        let listed = output(Command::new("readelf").arg("--version-info").args(paths))?;
        let versions = listed.split("Name: GLIBC_2.").skip(1);
        let minors = versions.filter_map(|rest| rest.split([' ', '.']).next()?.parse().ok());
        minors.max().ok_or_else(|| "the programs name no version of glibc".to_owned())
    }

    /// Whether any binary links the C++ standard library, as it does with RocksDB.
    pub(crate) fn needs_libstdcxx(&self) -> Result<bool, String> {
        let paths = BINARIES.map(|(_, binary)| self.dir.join(binary));
        Ok(output(Command::new("readelf").arg("--dynamic").args(paths))?.contains("[libstdc++.so"))
    }

    /// Copies a binary without its debug information, which is most of its size. Function names are
    /// retained. If `debug_dir` is given, the debug information is saved there as `BINARY.debug`.
    /// Backtraces and profilers use that file if it is next to the binary.
    pub(crate) fn copy_stripped(
        &self,
        binary: &str,
        to: &Path,
        debug_dir: Option<&Path>,
    ) -> Result<(), String> {
        let source = self.dir.join(binary);
        let mut strip = objcopy()?;
        if let Some(debug_dir) = debug_dir {
            let file = debug_dir.join(format!("{binary}.debug"));
            run_command(objcopy()?.arg("--only-keep-debug").arg(&source).arg(&file))?;
            strip.arg(format!("--add-gnu-debuglink={}", file.display()));
        }
        run_command(strip.arg("--strip-debug").arg(&source).arg(to))
    }

    /// Returns a command that runs a binary with only `env_vars` and `PATH` in its environment.
    fn command(&self, env_vars: &[&str], binary: &str) -> Command {
        let mut command = Command::new("env");
        if self.architecture.is_foreign() {
            // The environment variables must not affect the emulator itself.
            command.args(self.architecture.emulator());
            command.args(env_vars.iter().flat_map(|variable| ["-E", variable]));
        } else {
            command.args(env_vars);
        }
        command.env_clear().envs(env::var_os("PATH").map(|path| ("PATH", path)));
        command.arg(self.dir.join(binary));
        command
    }
}

/// Returns an `objcopy` command. Rust's is preferred because it supports all architectures, while
/// the system's supports only the host's.
fn objcopy() -> Result<Command, String> {
    let printed = output(rustc().args(["--print=sysroot", "--print=target-libdir"]))?;
    let (sysroot, libraries) = printed.trim().split_once('\n').unwrap_or_default();
    let bundled = Path::new(libraries).with_file_name("bin/rust-objcopy");
    if !bundled.exists() {
        return Ok(Command::new("objcopy"));
    }
    let mut objcopy = Command::new(bundled);
    // `rust-objcopy` does not find the compiler's LLVM library by itself.
    objcopy.env("LD_LIBRARY_PATH", Path::new(sysroot).join("lib"));
    Ok(objcopy)
}
