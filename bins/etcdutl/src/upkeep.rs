//! The commands that change a data directory in place: `cleanup`, `defrag` and `migrate`.

use std::path::Path;

use cmdline::failure::{Exit, Failure};
use cmdline::flags::{Flag, FlagType, Parsed};
use datadir::Parts;
use datadir::etcd::{MigrationOutcome, StorageMigration, defragment, remove_former_files};

use crate::call::{log, require, when_unused};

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

pub(crate) fn cleanup(call: &Parsed) -> Result<(), Failure> {
    if !call.arguments.is_empty() {
        return Err(Failure::arguments("cleanup command takes no arguments, only flags"));
    }
    require(call, &["data-dir"])?;
    let root = call.string("data-dir");
    let folders = remove_former_files(Path::new(root))?;
    for folder in &folders {
        log("removed etcd's former files", &[("path", &folder.to_string_lossy())]);
    }
    if folders.is_empty() {
        log("found no former files of etcd", &[("data-dir", root)]);
    }
    Ok(())
}

pub(crate) fn unfence(call: &Parsed) -> Result<(), Failure> {
    if !call.arguments.is_empty() {
        return Err(Failure::arguments("unfence command takes no arguments, only flags"));
    }
    require(call, &["data-dir"])?;
    let root = call.string("data-dir");
    let files = datadir::RecoveryFiles::at(Path::new(root));
    let mut record = files.timeline()?;
    let Some(successor) = record.unfence() else {
        // A mistyped path must not look like a member that is free to start.
        if !Path::new(root).join("member").is_dir() {
            return Err(Failure::new(Exit::Error, format!("{root} is not a data directory")));
        }
        log("the member is not fenced", &[("data-dir", root)]);
        return Ok(());
    };
    files.set_timeline(&record)?;
    log("lifted the fence", &[("data-dir", root), ("ignored-timeline", &successor.to_string())]);
    Ok(())
}

pub(crate) fn defrag(call: &Parsed) -> Result<(), Failure> {
    require(call, &["data-dir"])?;
    let root = call.string("data-dir");
    when_unused(call, || defragment(&Parts::compiled_in(), Path::new(root))).map_err(|error| {
        Failure::new(Exit::Error, format!("Failed to defragment etcd data[{root}] ({error})"))
    })?;
    log("finished defragmenting directory", &[("path", root)]);
    Ok(())
}

pub(crate) fn migrate(call: &Parsed) -> Result<(), Failure> {
    require(call, &["data-dir", "target-version"])?;
    let version = call.string("target-version");
    let migration = StorageMigration {
        data_dir: call.string("data-dir").into(),
        target: target(version).map_err(Failure::arguments)?,
        is_forced: call.bool("force"),
    };
    match when_unused(call, || migration.run(&Parts::compiled_in()))? {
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

fn target(text: &str) -> Result<(u16, u16), String> {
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
