//! `cargo xtask test`: runs all tests. First installs etcd's own programs and the client programs
//! that the black-box tests need, and builds the servers that they start.

use std::io::{self, Read, Seek, Write};
use std::process::Command;
use std::{env, iter, thread};

use cargo_metadata::Message;
use parking_lot::Mutex;

use crate::build::{finish, output, target, top};
use crate::scratch::Scratch;
use crate::skips::Skips;

pub(crate) const DOES: &str = "install what the tests need, and run them; \
    --all-parts: also those of RocksDB, earlier releases and the example; \
    --no-system-packages: install nothing outside the folder of the tools";

/// The variable that names a folder with the servers of earlier releases. The tests build a server
/// that it lacks, which takes minutes. If it is empty, they are skipped.
const RELEASES: &str = "ETCDD_RELEASES";

/// The packages that need RocksDB. They are excluded by default, because compiling its C++ code
/// takes longer than compiling all other code.
const OF_ROCKSDB: [&str; 4] =
    ["etcdd-backend-rocksdb", "etcdd-parts-bench", "etcdd-raftlog-rocksdb", "etcdd-store-rocksdb"];

pub(crate) fn run(arguments: &[String]) -> Result<(), String> {
    const FLAGS: [&str; 2] = ["--all-parts", "--no-system-packages"];
    let (flags, others) =
        arguments.iter().partition::<Vec<_>, _>(|word| FLAGS.contains(&word.as_str()));
    let [has_all_parts, declines] = FLAGS.map(|flag| flags.iter().any(|given| *given == flag));
    let setup = || {
        let mut setup = Command::new("integration/setup");
        setup.envs(declines.then_some(("ETCDD_SYSTEM_PACKAGES", "no")));
        setup
    };
    all(if has_all_parts { Parts::All } else { Parts::InRust }, setup, &others)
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
            Self::All => cargo.arg("--features=etcdd-server/parts"),
            Self::InRust => cargo
                .arg("--features=etcdd-server/parts-in-rust")
                .args(OF_ROCKSDB.map(|package| format!("--exclude={package}"))),
        };
        cargo
    }
}

fn all(
    parts: Parts,
    setup: impl Fn() -> Command + Sync,
    arguments: &[&String],
) -> Result<(), String> {
    if parts == Parts::All {
        finish(setup().arg("compilers"))?;
    }
    // Installing often waits for downloads, so the build runs at the same time.
    let (installed, black_box) = thread::scope(|scope| {
        let installing = scope.spawn(|| finish(&mut setup()));
        let built = build_tests(parts.cargo("build").args(["--bins", "--test", BLACK_BOX]));
        (installing.join().expect("installing does not panic"), built)
    });
    installed?;
    let black_box = black_box?.pop().ok_or(format!("cargo has not built the tests {BLACK_BOX}"))?;

    let for_programs = for_programs(arguments);
    let arguments = for_programs.as_deref().unwrap_or(arguments);
    let (skips, scratch) = (Skips::new()?, Scratch::new());
    let processors = thread::available_parallelism().map_or(1, usize::from);
    let run = |mut command: Command| {
        skips.collect_from(&mut command);
        command.envs(scratch.iter().map(|scratch| ("TMPDIR", scratch.path())));
        // Tests often wait, so a program runs one more at a time than there are processors.
        set_default(&mut command, "RUST_TEST_THREADS", &(processors + 1).to_string());
        if parts == Parts::InRust {
            set_default(&mut command, RELEASES, "");
        }
        run_and_show(command.args(arguments), &skips).err()
    };
    if for_programs.is_none() {
        return run(parts.cargo("test")).map_or(Ok(()), Err);
    }
    let failures = thread::scope(|scope| -> Result<Vec<String>, String> {
        let black_box = scope.spawn(|| run(black_box));
        let programs = Mutex::new(other_tests(parts)?.into_iter());
        let next = || programs.lock().next();
        let failures = thread::scope(|scope| {
            let lane = || iter::from_fn(next).filter_map(run).collect::<Vec<_>>();
            let lanes = [(); PROGRAMS_AT_ONCE].map(|()| scope.spawn(lane));
            lanes.map(|lane| lane.join().expect("running tests does not panic")).concat()
        });
        let black_box = black_box.join().expect("running tests does not panic");
        Ok(failures.into_iter().chain(black_box).collect())
    })?;
    if failures.is_empty() { Ok(()) } else { Err(failures.join("\n")) }
}

/// Builds all tests but the black-box tests. Returns their commands, which take the arguments of a
/// test program.
fn other_tests(parts: Parts) -> Result<Vec<Command>, String> {
    let mut commands = Vec::new();
    if parts == Parts::All {
        // This example is outside the workspace, so `cargo test --workspace` does not include it.
        let mut example = cargo();
        example.args([
            "test",
            "--locked",
            "--manifest-path",
            "integration/custom/Cargo.toml",
            "--",
        ]);
        example.env("CARGO_TARGET_DIR", target()?).current_dir(top());
        commands.push(example);
    }
    commands.extend(build_tests(parts.cargo("test").arg("--no-run"))?);
    let mut documentation = parts.cargo("test");
    documentation.args(["--doc", "--no-fail-fast", "--"]).current_dir(top());
    commands.push(documentation);
    Ok(commands)
}

/// Runs a build. Returns a command for each test program that it has built.
fn build_tests(cargo: &mut Command) -> Result<Vec<Command>, String> {
    let messages = output(cargo.arg("--message-format=json-render-diagnostics"))?;
    let programs = Message::parse_stream(messages.as_bytes()).filter_map(|message| {
        let Ok(Message::CompilerArtifact(built)) = message else { return None };
        let mut program = Command::new(built.executable.filter(|_| built.profile.test)?);
        // Cargo also starts tests in the folder of their package.
        program.current_dir(built.manifest_path.parent()?);
        Some(program)
    });
    let mut programs: Vec<Command> = programs.collect();
    programs.sort_by(|one, other| one.get_current_dir().cmp(&other.get_current_dir()));
    Ok(programs)
}

/// The arguments for the test programs: the parts of names that select tests, and everything after
/// two dashes. `None` if there is a flag for Cargo, which must then run the programs.
fn for_programs<'a>(arguments: &[&'a String]) -> Option<Vec<&'a String>> {
    let dashes = arguments.iter().position(|word| *word == "--").unwrap_or(arguments.len());
    let (names, rest) = arguments.split_at(dashes);
    // All programs run in any case.
    let names = names.iter().filter(|word| **word != "--no-fail-fast");
    let has_flag = names.clone().any(|word| word.starts_with('-'));
    (!has_flag).then(|| names.chain(rest.iter().skip(1)).copied().collect())
}

/// The tests that run beside all others, because they mostly wait for the servers that they start.
const BLACK_BOX: &str = "blackbox";

/// How many other test programs run at a time. With one, a processor is often idle, because the
/// last tests of a program wait or use a single thread.
const PROGRAMS_AT_ONCE: usize = 2;

/// Runs a command, and shows its output in one piece when it has ended.
fn run_and_show(command: &mut Command, skips: &Skips) -> Result<(), String> {
    let folder = command.get_current_dir().and_then(|folder| folder.strip_prefix(top()).ok());
    let folder = folder.unwrap_or(top()).display().to_string();
    let name = format!("{} in {folder}", command.get_program().display());
    // Cargo stops at the first program with a failure, so its output can lack other failures.
    let may_excuse =
        command.get_program() != env!("CARGO") && env::var_os("ETCDD_STRICT_SKIPS").is_none();
    let mut run = || -> io::Result<_> {
        let (mut file, mut printed) = (tempfile::tempfile()?, Vec::new());
        let status = command.stdout(file.try_clone()?).stderr(file.try_clone()?).status()?;
        file.rewind()?;
        file.read_to_end(&mut printed)?;
        let printed = String::from_utf8_lossy(&printed);
        let excused =
            if may_excuse && !status.success() { skips.excuse(&printed, &folder)? } else { None };
        write!(io::stdout().lock(), "Tests of {name}\n{}", excused.as_deref().unwrap_or(&printed))?;
        Ok((!status.success() && excused.is_none()).then_some(status))
    };
    let failure = run().map_err(|error| format!("{name} cannot be run: {error}"))?;
    failure.map_or(Ok(()), |status| Err(format!("{name}: {status}")))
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
            Some(for_programs(&words)?.into_iter().cloned().collect::<Vec<_>>().join(" "))
        };
        assert_eq!(passed(""), Some(String::new()));
        assert_eq!(passed("lease --no-fail-fast -- --exact"), Some("lease --exact".to_owned()));
        assert_eq!(passed("lease --lib"), None);
    }
}
