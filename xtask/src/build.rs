//! File and process utilities that the xtask commands share, and the paths of the workspace and of
//! Cargo's target directory.

use std::path::{Path, PathBuf};
use std::process::{self, Command, Stdio};
use std::{env, fs, io};

use cargo_metadata::{Metadata, MetadataCommand};

/// Returns the root directory of the workspace.
pub(crate) fn workspace_root() -> &'static Path {
    Path::new(env!("CARGO_MANIFEST_DIR")).parent().expect("xtask is a folder of the workspace")
}

/// Returns the workspace's `cargo metadata`, without dependencies.
pub(crate) fn metadata() -> Result<Metadata, String> {
    MetadataCommand::new()
        .current_dir(workspace_root())
        .no_deps()
        .exec()
        .map_err(|error| error.to_string())
}

/// Returns Cargo's target directory.
pub(crate) fn target() -> Result<PathBuf, String> {
    Ok(metadata()?.target_directory.into())
}

/// Prints a task's usage, and exits with code 2.
pub(crate) fn usage(arguments: &str) -> ! {
    eprintln!("usage: cargo xtask {arguments}");
    process::exit(2)
}

/// Runs a command in the workspace root. A nonzero exit code is an error.
pub(crate) fn run_command(command: &mut Command) -> Result<(), String> {
    let program = command.get_program().display().to_string();
    match command.current_dir(workspace_root()).status() {
        Ok(status) if status.success() => Ok(()),
        Ok(status) => Err(format!("{program}: {status}")),
        Err(error) => Err(format!("{program} cannot be run: {error}")),
    }
}

/// Like [`run_command`], but returns the command's stdout.
pub(crate) fn output(command: &mut Command) -> Result<String, String> {
    let program = command.get_program().display().to_string();
    match command.current_dir(workspace_root()).stderr(Stdio::inherit()).output() {
        Ok(output) if output.status.success() => String::from_utf8(output.stdout)
            .map_err(|_| format!("the output of {program} is not UTF-8")),
        Ok(output) => Err(format!("{program}: {}", output.status)),
        Err(error) => Err(format!("{program} cannot be run: {error}")),
    }
}

/// Returns the output of a Git command, or `None` if the workspace is not a Git checkout. A
/// repository in a parent directory is ignored, because it belongs to another project.
pub(crate) fn git(arguments: &[&str]) -> Result<Option<String>, String> {
    let run = || Ok(output(Command::new("git").args(arguments))?.trim().to_owned());
    workspace_root().join(".git").exists().then(run).transpose()
}

/// Returns a Cargo command that runs in the workspace root. `arguments` is split at whitespace.
pub(crate) fn cargo(arguments: &str) -> Command {
    let mut cargo = Command::new(env!("CARGO"));
    cargo.args(arguments.split_whitespace()).current_dir(workspace_root());
    // `cargo run` sets these environment variables for xtask. If they were inherited, build scripts
    // that watch them would rerun, and everything that depends on those scripts would be
    // recompiled.
    for (name, _) in env::vars_os() {
        let text = name.to_string_lossy();
        if text.starts_with("CARGO_PKG_") || text.starts_with("CARGO_MANIFEST_") {
            cargo.env_remove(&name);
        }
    }
    cargo
}

/// Installs the test tools in a space-separated list.
pub(crate) fn install(tools: &str) -> Result<(), String> {
    if tools.is_empty() {
        return Ok(());
    }
    run_command(Command::new("integration/setup").args(tools.split_whitespace()))
}

/// Returns a command for the Rust compiler that Cargo uses.
pub(crate) fn rustc() -> Command {
    Command::new(env::var_os("RUSTC").unwrap_or_else(|| "rustc".into()))
}

/// Copies a file into a directory.
pub(crate) fn copy(file: &Path, dir: &Path) -> Result<(), String> {
    let name = file.file_name().ok_or_else(|| format!("{} is not a file", file.display()))?;
    let copied = fs::copy(file, dir.join(name));
    copied.map(drop).map_err(|error| io_error("copying", file, &error))
}

/// Creates an empty directory, removing any previous content.
pub(crate) fn recreate_dir(dir: &Path) -> Result<(), String> {
    if dir.exists() {
        fs::remove_dir_all(dir).map_err(|error| io_error("removing", dir, &error))?;
    }
    fs::create_dir_all(dir).map_err(|error| io_error("making", dir, &error))
}

/// Reads a text file.
pub(crate) fn read(path: &Path) -> Result<String, String> {
    fs::read_to_string(path).map_err(|error| io_error("reading", path, &error))
}

/// Writes a file, creating its parent directory if necessary.
pub(crate) fn write(path: &Path, text: &str) -> Result<(), String> {
    let created = path.parent().map_or(Ok(()), fs::create_dir_all);
    created.and_then(|()| fs::write(path, text)).map_err(|error| io_error("writing", path, &error))
}

/// Formats the error message for a failed operation on `path`.
pub(crate) fn io_error(operation: &str, path: &Path, error: &io::Error) -> String {
    format!("{operation} {}: {error}", path.display())
}
