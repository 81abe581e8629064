//! The three programs after their build, for the architecture of this machine or for another one.

use std::env;
use std::fs::File;
use std::io::Read;
use std::path::{Path, PathBuf};
use std::process::Command;

use crate::build::{io_error, output, run_command, rustc};

/// The packages and the names of their programs.
pub(crate) const BINARIES: [(&str, &str); 3] =
    [("etcdd", "etcdd"), ("etcdd-etcdctl", "etcdctl"), ("etcdd-etcdutl", "etcdutl")];

/// The minor number of the oldest glibc that Rust supports: 2.17.
pub(crate) const GLIBC_MIN: u32 = 17;

static ARCHITECTURES: [Architecture; 2] = [
    Architecture { name: "amd64", processor: "x86_64", elf_machine: 62 },
    Architecture { name: "arm64", processor: "aarch64", elf_machine: 183 },
];

pub(crate) struct Architecture {
    /// Its name in Go, Debian and images.
    pub(crate) name: &'static str,
    /// Its name in Rust and QEMU.
    processor: &'static str,
    /// The field `e_machine` in the header of its programs.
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

    /// Rust's name for Linux on it.
    pub(crate) fn target(&self) -> String {
        format!("{}-unknown-linux-gnu", self.processor)
    }

    /// The folder that stands for `/` when its programs look for their libraries.
    pub(crate) fn sysroot(&self) -> PathBuf {
        if self.is_foreign() {
            format!("/usr/{}-linux-gnu", self.processor).into()
        } else {
            "/".into()
        }
    }

    /// The words before a command that run it on this machine.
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
    /// The programs in a folder. The header of the server names their architecture.
    pub(super) fn find(dir: PathBuf) -> Result<Self, String> {
        let (server, mut header) = (dir.join("etcdd"), [0; 20]);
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

    /// What a program prints for these arguments, which are separated by spaces.
    pub(crate) fn output(&self, binary: &str, arguments: &str) -> Result<String, String> {
        output(self.command(&[], binary).args(arguments.split_whitespace()))
    }

    /// The paths of a program's shared libraries and of its dynamic linker, below the
    /// [root](Architecture::sysroot).
    pub(crate) fn libraries(&self, binary: &str) -> Result<Vec<String>, String> {
        let listed = output(&mut self.command(&["LD_TRACE_LOADED_OBJECTS=1"], binary))?;
        let paths = listed.lines().filter_map(|line| {
            // A line is `NAME => PATH (ADDRESS)` or `PATH (ADDRESS)`. The library that the kernel
            // provides has no path.
            line.split_whitespace().find_map(|word| word.strip_prefix('/')).map(str::to_owned)
        });
        Ok(paths.collect())
    }

    /// The minor number of the oldest glibc with which all programs run.
    pub(crate) fn glibc_minor(&self) -> Result<u32, String> {
        let paths = BINARIES.map(|(_, binary)| self.dir.join(binary));
        let listed = output(Command::new("readelf").arg("--version-info").args(paths))?;
        let versions = listed.split("Name: GLIBC_2.").skip(1);
        let minors = versions.filter_map(|rest| rest.split([' ', '.']).next()?.parse().ok());
        minors.max().ok_or_else(|| "the programs name no version of glibc".to_owned())
    }

    /// Whether a program needs the C++ library, as RocksDB does.
    pub(crate) fn needs_libstdcxx(&self) -> Result<bool, String> {
        let paths = BINARIES.map(|(_, binary)| self.dir.join(binary));
        Ok(output(Command::new("readelf").arg("--dynamic").args(paths))?.contains("[libstdc++.so"))
    }

    /// Copies a program without its line tables, which are most of it. The names of functions stay.
    /// The tables go into a file `PROGRAM.debug` in the folder `debug_dir`. Backtraces and profiles
    /// use that file if it lies beside the program.
    pub(crate) fn copy_stripped(
        &self,
        binary: &str,
        to: &Path,
        debug_dir: Option<&Path>,
    ) -> Result<(), String> {
        let (source, mut strip) = (self.dir.join(binary), objcopy()?);
        if let Some(debug_dir) = debug_dir {
            let file = debug_dir.join(format!("{binary}.debug"));
            run_command(objcopy()?.arg("--only-keep-debug").arg(&source).arg(&file))?;
            strip.arg(format!("--add-gnu-debuglink={}", file.display()));
        }
        run_command(strip.arg("--strip-debug").arg(&source).arg(to))
    }

    /// The command that runs a program with only these variables.
    fn command(&self, env_vars: &[&str], binary: &str) -> Command {
        let mut command = Command::new("env");
        if self.architecture.is_foreign() {
            // The variables must not reach the emulator itself.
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

/// Rust's `objcopy` knows all architectures, and that of the machine only its own.
fn objcopy() -> Result<Command, String> {
    let printed = output(rustc().args(["--print=sysroot", "--print=target-libdir"]))?;
    let (sysroot, libraries) = printed.trim().split_once('\n').unwrap_or_default();
    let bundled = Path::new(libraries).with_file_name("bin/rust-objcopy");
    if !bundled.exists() {
        return Ok(Command::new("objcopy"));
    }
    let mut objcopy = Command::new(bundled);
    // It does not find the compiler's LLVM by itself.
    objcopy.env("LD_LIBRARY_PATH", Path::new(sysroot).join("lib"));
    Ok(objcopy)
}
