//! The data directory: its layout, and the checks before a member uses it.
//!
//! ```text
//!   DIR/member/parts    the names of the parts that wrote the other entries
//!   DIR/member/wal      the raft log of the part `wal`; others use raft-NAME (see also --wal-dir)
//!   DIR/member/lsm      the engine of the part `lsm`; others use NAME
//!   DIR/member/witness  instead of a raft log, what a journal's member knows of its journal
//!   DIR/member/spool    snapshots that are being received
//!   DIR/member/repair   the files of a repair
//!   DIR/member/reserve  space that is freed when the disk is nearly full
//!   DIR/member/snap/db  a text that makes etcd refuse the directory
//!
//!   DIR/member/converting    a conversion from etcd that is in progress
//!   DIR/member/etcd-former   etcd's files after the conversion, which nothing reads
//!   DIR/member/leaving       a conversion for etcd that is in progress
//! ```

mod note;
mod owner;

use std::fs::DirBuilder;
use std::io;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

use self::note::into_journal;
use self::owner::check_ours;
use crate::etcd::separate;
use crate::{ChosenStores, Error, LogSite};

pub use self::note::PartNames;
pub(crate) use self::note::{FILE as NOTE, IN_JOURNAL};
pub use self::owner::shell_word;
pub(crate) use self::owner::{COMMITTED, CONVERTING, LEAVING, Owner, write_placeholder};
pub(crate) use home::sync_names as sync_directory;

/// Only the owner has access, as with etcd.
pub(crate) const MODE: u32 = 0o700;

/// The location of a member's data, from its flags.
#[derive(Clone, Copy, Debug)]
pub struct DataLocation<'a> {
    /// `--data-dir`
    pub root: &'a Path,
    /// `--wal-dir`, if the raft log is not in the data directory.
    pub wal_dir: Option<&'a Path>,
    /// `--unsafe-no-fsync`
    pub skips_syncs: bool,
}

/// The paths in a data directory, and which of them contain data.
#[derive(Debug)]
pub struct DataDir {
    /// The directory of the member's own files.
    pub member: PathBuf,
    /// The raft log's directory.
    pub log: PathBuf,
    /// The engine's directory.
    pub engine: PathBuf,
    /// The directory for received snapshots.
    pub spool: PathBuf,
    root: PathBuf,
    /// Whether there is an engine, empty or not.
    pub has_engine: bool,
    /// Whether there is a log. If so, the member has been started before.
    pub has_log: bool,
}

impl DataDir {
    /// Inspects the data directory without changing it.
    ///
    /// # Errors
    ///
    /// When other parts or etcd wrote the directory, or when it has a log but no engine.
    pub fn inspect(site: &DataLocation<'_>, chosen: &ChosenStores) -> Result<Self, Error> {
        let data = Self::inspect_for_repair(site, chosen)?;
        if data.has_log && !data.has_engine {
            return Err(Error::DataDir(format!(
                "database file ({}) of the backend is missing",
                data.engine.display()
            )));
        }
        Ok(data)
    }

    /// Like [`inspect`](Self::inspect), but accepts a log without an engine.
    ///
    /// # Errors
    ///
    /// When other parts or etcd wrote the directory.
    pub fn inspect_for_repair(
        site: &DataLocation<'_>,
        chosen: &ChosenStores,
    ) -> Result<Self, Error> {
        let member = site.root.join("member");
        let in_member = || member.join(log_folder(&chosen.names.log));
        let log = site.wal_dir.map_or_else(in_member, Path::to_path_buf);
        let engine = member.join(&chosen.names.engine);
        check_ours(site.root)?;
        chosen.names.check(&member)?;
        let log_site = LogSite { directory: &log, skips_syncs: site.skips_syncs };
        let has_log = chosen.log.is_there(&log_site).map_err(Error::Raftlog)?;
        separate::check_log(&member, &in_member(), &log)?;
        let has_engine = chosen.engine.is_there(&engine);
        let (root, spool) = (site.root.to_path_buf(), member.join("spool"));
        Ok(Self { member, log, engine, spool, root, has_engine, has_log })
    }

    /// Like [`inspect`](Self::inspect), for a journal's member. Its engine may be missing.
    ///
    /// # Errors
    ///
    /// When other parts or etcd wrote the directory.
    pub fn inspect_for_journal(
        site: &DataLocation<'_>,
        chosen: &ChosenStores,
    ) -> Result<Self, Error> {
        if Owner::of(site.root)? == Owner::Etcd {
            return Err(into_journal(site.root));
        }
        Self::inspect_for_repair(site, chosen)
    }

    /// Creates the missing directories in which these parts store their data, and notes the names
    /// of the parts. A new directory also gets its [placeholder](Self::write_placeholder).
    ///
    /// # Errors
    ///
    /// When the file system reports an error, or when another process has noted other parts
    /// meanwhile.
    pub fn make(&self, chosen: &ChosenStores) -> Result<(), Error> {
        make(&self.root, "cannot access data directory")?;
        make(&self.member, "cannot access member directory")?;
        // An existing directory waits for the cluster's level, so that older versions can return.
        if PartNames::read(&self.member)?.is_none() {
            // This folder comes first, because a lone placeholder counts as a failed restore.
            make(&self.spool, "cannot access the directory for snapshots")?;
            self.write_placeholder()?;
        }
        // The note comes before any data, because data without a note counts as that of `wal` and
        // `lsm`.
        chosen.names.write(&self.member)?;
        // The log creates its own directory, so only the one above it is made here.
        let parent = self.log.parent();
        parent.map_or(Ok(()), |parent| make(parent, "cannot access the directory of the log"))
    }

    /// Writes the file `member/snap/db`, unless it exists. Afterwards etcd refuses the directory,
    /// and so do the versions of etcdd that do not know [`state::Level::PLACEHOLDER`].
    ///
    /// # Errors
    ///
    /// When the file system reports an error, or when etcd has created its database meanwhile.
    pub fn write_placeholder(&self) -> Result<(), Error> {
        check_ours(&self.root)?;
        write_placeholder(&self.member)
    }
}

/// The name of the log's directory. It contains the part's name, so that no part opens the log of
/// another one.
pub(crate) fn log_folder(part: &str) -> String {
    match part {
        "wal" => part.to_owned(),
        IN_JOURNAL => "witness".to_owned(),
        _ => format!("raft-{part}"),
    }
}

fn make(dir: &Path, failure: &str) -> Result<(), Error> {
    // The parent of a relative path may be empty. It means the current directory.
    if dir.as_os_str().is_empty() || dir.is_dir() {
        return Ok(());
    }
    DirBuilder::new()
        .recursive(true)
        .mode(MODE)
        .create(dir)
        .map_err(|error| refused(&format!("{failure}: mkdir"), dir, &error))
}

/// Makes the names in a directory durable.
pub(crate) fn sync(directory: &Path) -> Result<(), Error> {
    sync_directory(directory).map_err(|error| refused("syncing", directory, &error))
}

pub(crate) fn refused(doing: &str, dir: &Path, error: &io::Error) -> Error {
    Error::DataDir(format!("{doing} {}: {}", dir.display(), go::system_words(error)))
}

/// Raises the limit of open files to the maximum that the system allows, as programs in Go do. If
/// that fails, the process keeps its limit. Only programs should call this function, because a
/// library must not change the limit.
pub fn raise_descriptors_max() {
    let limit = getrlimit(Resource::Nofile);
    _ = setrlimit(Resource::Nofile, Rlimit { current: limit.maximum, ..limit });
}

#[cfg(test)]
mod tests;
