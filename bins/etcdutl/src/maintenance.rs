//! The commands that change a data directory in place: `cleanup`, `defrag`, `migrate` and
//! `unfence`.

use std::path::Path;

use cmdline::failure::{CliFailure, ExitKind};
use cmdline::flags::{Flag, FlagType, ParsedArgs};
use datadir::Parts;
use datadir::etcd::{MigrationOutcome, StorageMigration, defragment, remove_archived_etcd_dirs};

use crate::support::{log, require, retry_while_locked};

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

/// Deletes the files that etcd left behind in a data directory that etcdd has converted.
pub(crate) fn cleanup(args: &ParsedArgs) -> Result<(), CliFailure> {
    if !args.arguments.is_empty() {
        return Err(CliFailure::bad_arguments("cleanup command takes no arguments, only flags"));
    }
    require(args, &["data-dir"])?;
    let data_dir = args.string("data-dir");
    let directories = remove_archived_etcd_dirs(Path::new(data_dir))?;
    for directory in &directories {
        log("removed etcd's former files", &[("path", &directory.to_string_lossy())]);
    }
    if directories.is_empty() {
        log("found no former files of etcd", &[("data-dir", data_dir)]);
    }
    Ok(())
}

/// What must follow `unfence`, because the side that is given up may have had higher revisions.
const RAISE_ADVICE: &str = "if clients with a cache, such as kube-apiserver, have used the other \
    side, raise the revision: once this side has a leader, stop all members, and force the leader";

/// Lets a fenced member start again.
pub(crate) fn unfence(args: &ParsedArgs) -> Result<(), CliFailure> {
    if !args.arguments.is_empty() {
        return Err(CliFailure::bad_arguments("unfence command takes no arguments, only flags"));
    }
    require(args, &["data-dir"])?;
    let data_dir = args.string("data-dir");
    let files = datadir::RecoveryFiles::at(Path::new(data_dir));
    let mut timeline_record = files.timeline()?;
    if timeline_record.source.as_mut().is_some_and(|source| source.release()) {
        files.set_timeline(&timeline_record)?;
        log(
            "at its next start, the member serves unless its cluster works",
            &[("data-dir", data_dir)],
        );
        return Ok(());
    }
    let Some(successor) = timeline_record.unfence() else {
        // Do not report a mistyped path as a member that is not fenced.
        if !Path::new(data_dir).join("member").is_dir() {
            return Err(CliFailure::new(
                ExitKind::Error,
                format!("{data_dir} is not a data directory"),
            ));
        }
        log("the member is not fenced", &[("data-dir", data_dir)]);
        return Ok(());
    };
    files.set_timeline(&timeline_record)?;
    log(
        "lifted the fence",
        &[
            ("data-dir", data_dir),
            ("ignored-timeline", &successor.to_string()),
            ("next", RAISE_ADVICE),
        ],
    );
    Ok(())
}

/// Defragments the storage engine. `Parts` lists the engines that this binary supports.
pub(crate) fn defrag(args: &ParsedArgs) -> Result<(), CliFailure> {
    require(args, &["data-dir"])?;
    let data_dir = args.string("data-dir");
    retry_while_locked(args, || defragment(&Parts::compiled_in(), Path::new(data_dir))).map_err(
        |error| {
            CliFailure::new(
                ExitKind::Error,
                format!("Failed to defragment etcd data[{data_dir}] ({error})"),
            )
        },
    )?;
    log("finished defragmenting directory", &[("path", data_dir)]);
    Ok(())
}

pub(crate) fn migrate(args: &ParsedArgs) -> Result<(), CliFailure> {
    require(args, &["data-dir", "target-version"])?;
    let version = args.string("target-version");
    let migration = StorageMigration {
        data_dir: args.string("data-dir").into(),
        target: parse_target_version(version).map_err(CliFailure::bad_arguments)?,
        is_forced: args.bool("force"),
    };
    match retry_while_locked(args, || migration.run(&Parts::compiled_in()))? {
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
