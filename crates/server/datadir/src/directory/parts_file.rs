//! Reads and writes `member/parts`, which records the names of the Raft log and the engine that
//! wrote a data directory.
//!
//! While a conversion or a restore is writing the directory, the file marks it as unfinished
//! instead.

use std::fs::{self, File};
use std::io::{self, Write};
use std::path::{Path, PathBuf};

use super::{check_owned_by_etcdd, io_error, log_dir_name, sync_directory};
use crate::Error;

/// The file's name in the `member` directory.
pub(crate) const FILE: &str = "parts";

/// The first line of the file, which identifies its format version.
const HEADER: &str = "etcdd data directory 1";

/// The file's content while a conversion or a restore is writing the directory.
const UNFINISHED: &str = "etcdd data directory, not finished\n";

/// The Raft log name recorded by a member that uses a journal. It is not a valid component name, so
/// releases without journal support reject the directory.
pub(crate) const JOURNAL_LOG_NAME: &str = "in_journal";

/// The names of the Raft log and the engine that write a data directory.
///
/// One implementation cannot read another's files. If it treated the directory as empty instead,
/// the member would forget its Raft vote.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StoreNames {
    /// The name of the Raft log, as in `--raft-log`.
    pub log: String,
    /// The name of the engine, as in `--backend`.
    pub engine: String,
}

impl StoreNames {
    /// Reads the names recorded in a data directory. Fails unless it contains etcdd's data.
    pub(crate) fn of(data_dir: &Path) -> Result<Self, Error> {
        let member = data_dir.join("member");
        check_owned_by_etcdd(data_dir)?;
        let no_data_error = || Error::DataDir(format!("{} holds no data", data_dir.display()));
        Self::read(&member)?.ok_or_else(no_data_error)
    }

    /// Checks that the directory is new, or was written by these components.
    pub(super) fn check(&self, member: &Path) -> Result<(), Error> {
        let Some(on_disk) = Self::read(member)? else { return Ok(()) };
        if on_disk == *self {
            return Ok(());
        }
        let dir = member.display();
        Err(Error::DataDir(match (on_disk.uses_journal(), self.uses_journal()) {
            (false, false) => format!(
                "{dir} was written with --raft-log={} --backend={}, and cannot be read with \
                 --raft-log={} --backend={}",
                on_disk.log, on_disk.engine, self.log, self.engine
            ),
            (false, true) => return Err(not_a_journal_member_error(member)),
            (true, false) => format!(
                "{dir} belongs to a journal's member, and needs --consensus=journal: to leave \
                 the journal, save a snapshot and restore it with etcdutl snapshot restore"
            ),
            (true, true) => format!(
                "{dir} was written with --backend={}: remove it to use --backend={}, and the \
                 member loads its state from the journal again",
                on_disk.engine, self.engine
            ),
        }))
    }

    /// Returns whether the file differs from these names without a valid reason. It has one if it
    /// marks the directory as unfinished, has a later format, or names a component that is there.
    pub(super) fn is_file_damaged(&self, member: &Path) -> bool {
        let text = match fs::read(member.join(FILE)) {
            Ok(bytes) => String::from_utf8_lossy(&bytes).into_owned(),
            Err(error) => {
                let is_missing = error.kind() == io::ErrorKind::NotFound;
                return is_missing && Self::infer_legacy(member).is_some_and(|it| it != *self);
            }
        };
        if let Some(named) = Self::parse(&text) {
            let has_engine = named.engine != self.engine && member.join(&named.engine).exists();
            let has_log = named.log != self.log && member.join(log_dir_name(&named.log)).exists();
            return named != *self && !has_engine && !has_log;
        }
        let version = text.lines().next().and_then(|line| line.rsplit(' ').next()?.parse().ok());
        text != UNFINISHED && version.is_none_or(|version: u32| version <= 1)
    }

    /// Returns whether the member uses a journal instead of a Raft log.
    pub(crate) fn uses_journal(&self) -> bool {
        self.log == JOURNAL_LOG_NAME
    }

    /// Returns whether the `parts` file exists.
    pub(crate) fn file_exists(member: &Path) -> bool {
        member.join(FILE).exists()
    }

    /// Reads the names from the `member` directory. Returns `None` if it has no data, and fails if
    /// it is unfinished.
    pub(crate) fn read(member: &Path) -> Result<Option<Self>, Error> {
        let path = member.join(FILE);
        let text = match fs::read(&path) {
            Ok(bytes) => String::from_utf8_lossy(&bytes).into_owned(),
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                return Ok(Self::infer_legacy(member));
            }
            Err(error) => return Err(io_error("reading", &path, &error)),
        };
        if text == UNFINISHED {
            return Err(Error::DataDir(format!(
                "{} belongs to a conversion or a restore that is not finished: remove it, and run \
                 the command again",
                member.display()
            )));
        }
        let names = Self::parse(&text).ok_or_else(|| {
            let path = path.display();
            Error::DataDir(format!(
                "{path} does not say which parts wrote the directory: copy it from another member, \
                 or remove it if this member uses the default --raft-log and --backend"
            ))
        })?;
        Ok(Some(names))
    }

    /// Infers the names for a directory that has data but no `parts` file. The releases that wrote
    /// such directories supported only `wal` and `lsm`.
    fn infer_legacy(member: &Path) -> Option<Self> {
        let has_legacy_data = member.join("wal").exists() || member.join("lsm").exists();
        has_legacy_data.then(|| Self { log: "wal".to_owned(), engine: "lsm".to_owned() })
    }

    fn parse(text: &str) -> Option<Self> {
        let mut lines = text.lines();
        (lines.next()? == HEADER).then_some(())?;
        let log = lines.next()?.strip_prefix("raft-log=")?.to_owned();
        let engine = lines.next()?.strip_prefix("backend=")?.to_owned();
        lines.next().is_none().then_some(Self { log, engine })
    }

    /// Durably marks the directory as unfinished. No server opens it until
    /// [`StoreNames::mark_finished`] is called.
    pub(crate) fn mark_unfinished(member: &Path) -> Result<(), Error> {
        replace(member, UNFINISHED)
    }

    /// Atomically and durably marks the directory as finished, and records these names.
    pub(crate) fn mark_finished(&self, member: &Path) -> Result<(), Error> {
        replace(member, &self.text())
    }

    /// Returns whether the directory is marked as unfinished, or a crash interrupted that marking.
    pub(crate) fn is_unfinished(member: &Path) -> bool {
        let prefix = format!("{FILE}.tmp-");
        let is_temporary =
            |entry: fs::DirEntry| entry.file_name().to_string_lossy().starts_with(&prefix);
        match fs::read_to_string(member.join(FILE)) {
            Ok(text) => text == UNFINISHED,
            Err(_) => fs::read_dir(member)
                .is_ok_and(|mut entries| entries.all(|entry| entry.is_ok_and(is_temporary))),
        }
    }

    /// Removes the file, after first making the directory's other entries durable.
    pub(crate) fn remove_file(member: &Path) -> Result<(), Error> {
        let path = member.join(FILE);
        let removed = sync_directory(member)
            .and_then(|()| fs::remove_file(&path))
            .and_then(|()| sync_directory(member));
        removed.map_err(|error| io_error("removing", &path, &error))
    }

    /// Moves the file to `destination`, after first making the directory's other entries durable.
    pub(crate) fn move_file(member: &Path, destination: &Path) -> Result<(), Error> {
        let path = member.join(FILE);
        let moved = sync_directory(member)
            .and_then(|()| fs::rename(&path, destination.join(FILE)))
            .and_then(|()| [destination, member].into_iter().try_for_each(sync_directory));
        moved.map_err(|error| io_error("moving", &path, &error))
    }

    fn text(&self) -> String {
        format!("{HEADER}\nraft-log={}\nbackend={}\n", self.log, self.engine)
    }

    /// Atomically and durably creates the file. If it exists, checks that it has the same names.
    pub(super) fn write(&self, member: &Path) -> Result<(), Error> {
        let path = member.join(FILE);
        match self.write_new(member, &path) {
            // Two processes may start at the same time with different components. The one that
            // loses the race fails here.
            Err(error) if error.kind() == io::ErrorKind::AlreadyExists => self.check(member),
            written => written.map_err(|error| io_error("writing", &path, &error)),
        }
    }

    fn write_new(&self, member: &Path, path: &Path) -> io::Result<()> {
        let temporary = write_temporary(member, &self.text())?;
        let renamed =
            rename_no_replace(&temporary, path, |temporary, path| fs::hard_link(temporary, path));
        // Sync even if the file already existed: its writer may have crashed before syncing.
        sync_directory(member).and(renamed)
    }
}

/// Returns the error for starting with `--consensus=journal` on a directory that has a Raft log.
pub(super) fn not_a_journal_member_error(directory: &Path) -> Error {
    Error::DataDir(format!(
        "{} belongs to a member with a raft log, and cannot be used with --consensus=journal: to \
         move the cluster, save a snapshot, load it with etcdutl snapshot restore --journal, and \
         start the members with empty data directories",
        directory.display()
    ))
}

/// Renames a file, but fails if the destination exists. `link` creates a hard link, which makes
/// this atomic. On a file system without hard links, this falls back to a check and a plain rename,
/// which can overwrite a file that another process creates in between.
pub(super) fn rename_no_replace(
    temporary: &Path,
    path: &Path,
    link: impl FnOnce(&Path, &Path) -> io::Result<()>,
) -> io::Result<()> {
    let linked = match link(temporary, path) {
        Err(error) if are_links_unsupported(&error) => {
            if !path.exists() {
                return fs::rename(temporary, path);
            }
            Err(io::ErrorKind::AlreadyExists.into())
        }
        linked => linked,
    };
    fs::remove_file(temporary)?;
    linked
}

/// Returns whether the error may mean that the file system has no hard links. Linux returns `EPERM`
/// in that case, and network file systems return `EOPNOTSUPP` or `ENOSYS`.
fn are_links_unsupported(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::PermissionDenied | io::ErrorKind::Unsupported)
}

/// Writes `text` to a temporary file in `member`, syncs it, and returns its path.
fn write_temporary(member: &Path, text: &str) -> io::Result<PathBuf> {
    let temporary = member.join(format!("{FILE}.tmp-{}", std::process::id()));
    let mut file = File::create(&temporary)?;
    file.write_all(text.as_bytes())?;
    file.sync_all()?;
    Ok(temporary)
}

/// Atomically replaces the file, after first making the directory's other entries durable.
fn replace(member: &Path, text: &str) -> Result<(), Error> {
    let path = member.join(FILE);
    let replaced = write_temporary(member, text).and_then(|temporary| {
        sync_directory(member)?;
        fs::rename(temporary, &path)?;
        sync_directory(member)
    });
    replaced.map_err(|error| io_error("writing", &path, &error))
}
