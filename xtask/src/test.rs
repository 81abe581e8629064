//! `cargo xtask test`: runs all tests. First installs etcd's own programs and the client programs
//! that the black-box tests need, and builds the servers that they start.

use std::fs::File;
use std::io::{self, Seek};
use std::path::PathBuf;
use std::process::{Child, Command};
use std::{env, thread};

use cargo_metadata::Message;

use crate::build::{finish, output, target, top};
use crate::scratch::Scratch;
use crate::skips::Skips;

pub(crate) const DOES: &str = "install what the tests need, and run them; \
    --all-parts: also those of RocksDB, earlier releases and the example";

/// The variables that name the servers of earlier releases. If one is not set, the tests build the
/// server, which takes minutes. If it is empty, they are skipped.
const OF_RELEASES: [&str; 2] = ["ETCDD_FIRST_RELEASE", "ETCDD_SECOND_RELEASE"];

/// The packages that need RocksDB. They are excluded by default, because compiling its C++ code
/// takes longer than compiling all other code.
const OF_ROCKSDB: [&str; 4] =
    ["etcdd-backend-rocksdb", "etcdd-parts-bench", "etcdd-raftlog-rocksdb", "etcdd-store-rocksdb"];

pub(crate) fn run(arguments: &[String]) -> Result<(), String> {
    let (flags, others) = arguments.iter().partition::<Vec<_>, _>(|word| *word == "--all-parts");
    let parts = if flags.is_empty() { Parts::InRust } else { Parts::All };
    all(parts, &others)
}

/// The parts that are tested.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Parts {
    /// Also the parts of `integration/custom`.
    All,
    /// The workspace's parts that need no C++ compiler.
    InRust,
}

impl Parts {
    /// A Cargo command for all packages that can be compiled with these parts.
    ///
    /// All commands name the same packages and features. Otherwise Cargo would choose other
    /// features for the libraries, and compile them again.
    pub(crate) fn cargo(self, command: &str) -> Command {
        let mut cargo = cargo();
        cargo.args([command, "--workspace"]);
        match self {
            Self::All => cargo.arg("--features=etcdd-server/parts,etcdd-integration/containers"),
            Self::InRust => cargo
                .arg("--features=etcdd-server/parts-in-rust")
                .args(OF_ROCKSDB.map(|package| format!("--exclude={package}"))),
        };
        cargo
    }
}

fn all(parts: Parts, arguments: &[&String]) -> Result<(), String> {
    if parts == Parts::All {
        finish(Command::new("integration/setup").arg("compilers"))?;
    }
    // Installing often waits for downloads, so the build runs at the same time.
    let (installed, black_box) = thread::scope(|scope| {
        let installing = scope.spawn(|| finish(&mut Command::new("integration/setup")));
        let built = build(parts);
        (installing.join().expect("installing does not panic"), built)
    });
    installed?;
    let black_box = black_box?;

    let skips = Skips::new()?;
    let scratch = Scratch::new();
    let prepared = |mut command: Command| {
        skips.collect_from(&mut command);
        if let Some(scratch) = &scratch {
            command.env("TMPDIR", scratch.path());
        }
        // Tests often wait, so one more than there are processors runs at a time.
        let processors = thread::available_parallelism().map_or(1, usize::from);
        set_default(&mut command, "RUST_TEST_THREADS", &(processors + 1).to_string());
        if parts == Parts::InRust {
            OF_RELEASES.iter().for_each(|variable| set_default(&mut command, variable, ""));
        }
        command
    };
    let mut others = prepared(parts.cargo("test"));
    others.args(arguments);
    // This example is outside the workspace, so `cargo test --workspace` does not include it.
    let mut example = prepared(cargo());
    example.args(["test", "--locked", "--manifest-path", "integration/custom/Cargo.toml"]);
    example.args(arguments).env("CARGO_TARGET_DIR", target()?).current_dir(top());
    let mut black_box = prepared(Command::new(black_box));
    // Cargo also starts tests in the folder of their package.
    black_box.args(for_programs(arguments)).current_dir(top().join("integration"));
    let black_box = Beside::start(BLACK_BOX, black_box)?;
    // The example waits until the other tests are compiled, because Cargo compiles one at a time.
    let others = finish(parts.cargo("test").arg("--no-run")).and_then(|()| {
        let example = (parts == Parts::All).then(|| Beside::start("integration/custom", example));
        let example = example.transpose()?;
        finish(&mut others).and(example.map_or(Ok(()), Beside::finish))
    });
    black_box.finish().and(others)
}

/// Builds all programs, and the tests that start them. `cargo test` then uses the same libraries.
/// Returns the path of the black-box tests.
fn build(parts: Parts) -> Result<PathBuf, String> {
    let mut cargo = parts.cargo("build");
    cargo.args(["--bins", "--test", BLACK_BOX]);
    let messages = output(cargo.arg("--message-format=json-render-diagnostics"))?;
    let programs = Message::parse_stream(messages.as_bytes()).filter_map(|message| match message {
        Ok(Message::CompilerArtifact(built)) if built.target.name == BLACK_BOX => built.executable,
        _ => None,
    });
    let program = programs.last().ok_or(format!("cargo has not built the tests {BLACK_BOX}"))?;
    Ok(program.into())
}

/// The arguments of `cargo test` that it passes on to test programs: the part of a name that
/// selects tests, and everything after two dashes.
fn for_programs<'a>(arguments: &[&'a String]) -> Vec<&'a String> {
    let dashes = arguments.iter().position(|word| *word == "--").unwrap_or(arguments.len());
    let (for_cargo, rest) = arguments.split_at(dashes);
    let names = for_cargo.iter().filter(|word| !word.starts_with('-'));
    names.chain(rest.iter().skip(1)).copied().collect()
}

/// The tests that run beside all others, because they mostly wait for the servers that they start.
const BLACK_BOX: &str = "blackbox";

/// A program that runs in the background. Its output is shown when it has ended.
struct Beside {
    name: &'static str,
    program: Child,
    printed: File,
}

impl Beside {
    fn start(name: &'static str, mut command: Command) -> Result<Self, String> {
        let explained = |error| format!("{name} cannot be run: {error}");
        let printed = tempfile::tempfile().map_err(explained)?;
        let copy = || printed.try_clone().map_err(explained);
        command.stdout(copy()?).stderr(copy()?);
        Ok(Self { name, program: command.spawn().map_err(explained)?, printed })
    }

    fn finish(mut self) -> Result<(), String> {
        let name = self.name;
        let status = self.program.wait().map_err(|error| format!("{name}: {error}"))?;
        let shown = self.printed.rewind().and_then(|()| {
            println!("\n{name}, which ran beside the other tests:");
            io::copy(&mut self.printed, &mut io::stdout())
        });
        shown.map_err(|error| format!("the output of {name} cannot be shown: {error}"))?;
        if status.success() { Ok(()) } else { Err(format!("{name}: {status}")) }
    }
}

fn cargo() -> Command {
    let mut cargo = Command::new(env!("CARGO"));
    // Incremental data for all test programs takes gigabytes, and slows down the first build.
    set_default(&mut cargo, "CARGO_INCREMENTAL", "0");
    cargo
}

/// Sets a variable for a command, unless the caller has set it.
fn set_default(command: &mut Command, variable: &str, value: &str) {
    if env::var_os(variable).is_none() {
        command.env(variable, value);
    }
}

#[cfg(test)]
mod tests {
    use super::for_programs;

    #[test]
    fn programs_get_names_and_their_own_arguments() {
        let passed = |line: &str| {
            let words: Vec<String> = line.split_whitespace().map(str::to_owned).collect();
            let words: Vec<&String> = words.iter().collect();
            for_programs(&words).into_iter().cloned().collect::<Vec<_>>().join(" ")
        };
        assert_eq!(passed(""), "");
        assert_eq!(passed("--no-fail-fast"), "");
        assert_eq!(passed("lease --no-fail-fast -- --nocapture"), "lease --nocapture");
    }
}
