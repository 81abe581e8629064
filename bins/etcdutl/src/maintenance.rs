//! The commands that change a data directory in place: `cleanup`, `defrag`, `migrate` and
//! `unfence`.

use std::path::Path;

use cmdline::failure::{CliFailure, ExitKind};
use cmdline::flags::{Flag, FlagType, ParsedArgs};
use datadir::Parts;
use datadir::etcd::{MigrationOutcome, StorageMigration, defragment, remove_former_files};

use crate::call::{log, require, retry_while_locked};

const DATA_DIR: Flag =
    Flag::new("data-dir", FlagType::String, "data directory of etcdd or of etcd");

pub(crate) static CLEANUP_FLAGS: [Flag; 1] =
    [Flag::new("data-dir", FlagType::String, "data directory that etcdd has converted")];

pub(crate) static DEFRAG_FLAGS: [Flag; 1] = [DATA_DIR];

pub(crate) static MIGRATE_FLAGS: [Flag; 3] = [
    DATA_DIR,
    Flag::new("force", FlagType::Bool, "set the version even if the data may not suit it"),
    Flag::new("target-version", FlagType::String, "version of etcd as X.Y, at least 3.5"),
];

pub(crate) fn cleanup(call: &ParsedArgs) -> Result<(), CliFailure> {
    if !call.arguments.is_empty() {
        return Err(CliFailure::bad_arguments("cleanup command takes no arguments, only flags"));
    }
    require(call, &["data-dir"])?;
    let root = call.string("data-dir");
    let directories = remove_former_files(Path::new(root))?;
    for directory in &directories {
        log("removed etcd's former files", &[("path", &directory.to_string_lossy())]);
    }
    if directories.is_empty() {
        log("found no former files of etcd", &[("data-dir", root)]);
    }
    Ok(())
}

/// Lets a fenced member start again. A member is fenced when it detects that its cluster was
/// restored or force-started elsewhere.
pub(crate) fn unfence(call: &ParsedArgs) -> Result<(), CliFailure> {
    if !call.arguments.is_empty() {
        return Err(CliFailure::bad_arguments("unfence command takes no arguments, only flags"));
    }
    require(call, &["data-dir"])?;
    let root = call.string("data-dir");
    let files = datadir::RecoveryFiles::at(Path::new(root));
    let mut record = files.timeline()?;
    let Some(successor) = record.unfence() else {
        // Do not report a mistyped path as a member that is not fenced.
        if !Path::new(root).join("member").is_dir() {
            return Err(CliFailure::new(
                ExitKind::Error,
                format!("{root} is not a data directory"),
            ));
        }
        log("the member is not fenced", &[("data-dir", root)]);
        return Ok(());
    };
    files.set_timeline(&record)?;
    log("lifted the fence", &[("data-dir", root), ("ignored-timeline", &successor.to_string())]);
    Ok(())
}

pub(crate) fn defrag(call: &ParsedArgs) -> Result<(), CliFailure> {
    require(call, &["data-dir"])?;
    let root = call.string("data-dir");
    retry_while_locked(call, || defragment(&Parts::compiled_in(), Path::new(root))).map_err(
        |error| {
            CliFailure::new(
                ExitKind::Error,
                format!("Failed to defragment etcd data[{root}] ({error})"),
            )
        },
    )?;
    log("finished defragmenting directory", &[("path", root)]);
    Ok(())
}

pub(crate) fn migrate(call: &ParsedArgs) -> Result<(), CliFailure> {
    require(call, &["data-dir", "target-version"])?;
    let version = call.string("target-version");
    let migration = StorageMigration {
        data_dir: call.string("data-dir").into(),
        target: parse_target_version(version).map_err(CliFailure::bad_arguments)?,
        is_forced: call.bool("force"),
    };
    match retry_while_locked(call, || migration.run(&Parts::compiled_in()))? {
        MigrationOutcome::Unchanged => {
            log("storage version up-to-date", &[("storage-version", version)])
        }
        MigrationOutcome::Updated => {
            log("updated storage version", &[("new-storage-version", &format!("{version}.0"))]);
        }
        MigrationOutcome::Forced(error) => {
            log("normal migrate failed, trying with force", &[("error", &error.to_string())]);
            log("forcefully set storage version", &[("storage-version", version)]);
        }
    }
    Ok(())
}

fn parse_target_version(text: &str) -> Result<(u16, u16), String> {
    let [major, minor] = text.split('.').collect::<Vec<_>>()[..] else {
        return Err(format!("wrong target version format, expected \"X.Y\", got {text:?}"));
    };
    let number = |text: &str| {
        text.parse().map_err(|_| format!("failed to parse target version: {text:?} is no number"))
    };
    let target = (number(major)?, number(minor)?);
    if target < (3, 5) {
        return Err(format!("target version {text:?} not supported. Minimal \"3.5\""));
    }
    Ok(target)
}
