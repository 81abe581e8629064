//! Puts files for etcd into the places of etcdd's, so that a crash at any step can be continued.
//!
//! ```text
//!   member/leaving/new         the new data directory, while it is written
//!                  committed   contains the value of --wal-dir, if the member has one
//! ```
//!
//! 1. The new files are written. The directory is still etcdd's, and the next attempt begins again.
//! 2. `committed` gets its name. etcdd refuses the directory, and so does etcd, because of the
//!    placeholder. The next attempt continues with the following steps.
//! 3. etcdd's files are removed, and etcd's former ones. The note of the parts goes last, because
//!    it tells the old log from the new one.
//! 4. The new log and the `.snap` file move to their places.
//! 5. One rename replaces the placeholder with the database. The directory is etcd's.
//! 6. `leaving` is removed.

use std::ffi::OsString;
use std::fs::{self, File};
use std::io::Write;
use std::os::unix::fs::{MetadataExt, lchown};
use std::path::{Path, PathBuf};

use super::exchange::{former_files, move_entries, names};
use super::{DB, WAL, snap_folder, wal_folder};
use crate::clean_stop::STOPPED;
use crate::directory::{
    COMMITTED, FORCE_IDS, FORCE_TOKEN, LEAVING, TIMELINE, TIMES, log_folder, refused, sync,
    write_placeholder,
};
use crate::target::{create, remove};
use crate::{Error, PartNames};

/// What etcdd may have in `member`, besides the folders of its parts.
const OWN_ENTRIES: [&str; 10] = [
    home::HighWaterMark::FILE,
    FORCE_IDS,
    FORCE_TOKEN,
    STOPPED,
    TIMELINE,
    TIMES,
    "lsm",
    "repair",
    "reserve",
    "spool",
];

/// The handover of one data directory.
pub(super) struct Handover<'a> {
    root: &'a Path,
    wal_dir: Option<&'a Path>,
    member: PathBuf,
    folder: PathBuf,
}

/// A step after the commit. It can be repeated until the directory is etcd's.
type Action<'a> = fn(&Handover<'a>) -> Result<(), Error>;

impl<'a> Handover<'a> {
    pub(super) fn new(root: &'a Path, wal_dir: Option<&'a Path>) -> Self {
        let member = root.join("member");
        Self { root, wal_dir, folder: member.join(LEAVING), member }
    }

    /// Where the new data directory must be written.
    pub(super) fn new_root(&self) -> PathBuf {
        self.folder.join("new")
    }

    /// Removes everything that was written. The handover must not be committed.
    pub(super) fn abandon(&self) -> Result<(), Error> {
        remove(&self.folder)
    }

    /// Makes etcdd refuse the directory. The new files must be durable.
    pub(super) fn commit(&self) -> Result<(), Error> {
        // The following steps rely on both files, and a directory of an earlier release lacks them.
        if !PartNames::is_noted(&self.member) {
            PartNames::of(self.root)?.finish(&self.member)?;
        }
        write_placeholder(&self.member)?;
        sync(&self.member)?;
        let (path, flag) = (self.folder.join(COMMITTED), self.flag()?);
        let partial = path.with_added_extension("tmp");
        let write = |mut file: File| file.write_all(&flag).and_then(|()| file.sync_all());
        let written = create(&partial).and_then(write).and_then(|()| fs::rename(&partial, &path));
        written.map_err(|error| refused("writing", &path, &error))?;
        sync(&self.folder)
    }

    /// Does the steps after the commit that are not done yet.
    pub(super) fn finish(&self) -> Result<(), Error> {
        self.check_flag()?;
        Self::actions().iter().try_for_each(|action| action(self))
    }

    /// The steps after the commit, in their order.
    pub(super) fn actions() -> [Action<'a>; 6] {
        [
            Self::remove_old_files,
            Self::withdraw_note,
            Self::place_log,
            Self::place_snap_file,
            Self::place_database,
            Self::tidy,
        ]
    }

    /// Ends a handover after the directory has become etcd's. Does nothing if there is none.
    pub(super) fn tidy(&self) -> Result<(), Error> {
        if !self.folder.exists() {
            return Ok(());
        }
        self.give_to_owner()?;
        remove(&self.folder)?;
        sync(&self.member)
    }

    fn wal(&self) -> PathBuf {
        self.wal_dir.map_or_else(|| wal_folder(self.root), Path::to_owned)
    }

    /// The absolute path in `--wal-dir`; empty without that flag.
    fn flag(&self) -> Result<Vec<u8>, Error> {
        let Some(given) = self.wal_dir else { return Ok(Vec::new()) };
        let path =
            std::path::absolute(given).map_err(|error| refused("resolving", given, &error))?;
        Ok(path.components().collect::<PathBuf>().into_os_string().into_encoded_bytes())
    }

    /// Checks that no other log is removed, and that the new one does not end up in two places.
    fn check_flag(&self) -> Result<(), Error> {
        let path = self.folder.join(COMMITTED);
        let noted = fs::read(&path).map_err(|error| refused("reading", &path, &error))?;
        if noted == self.flag()? {
            return Ok(());
        }
        let remedy = if noted.is_empty() {
            "without --wal-dir".to_owned()
        } else {
            format!("with --wal-dir={}", String::from_utf8_lossy(&noted))
        };
        Err(Error::DataDir(format!(
            "the conversion of {} for etcd is not finished: run the command again {remedy}",
            self.root.display()
        )))
    }

    fn remove_old_files(&self) -> Result<(), Error> {
        if !PartNames::is_noted(&self.member) {
            return Ok(());
        }
        self.check_new_database()?;
        let Some(parts) = PartNames::read(&self.member)? else { return Ok(()) };
        let is_segment = |name: &OsString| {
            Path::new(name).extension().is_some_and(|end| end == "wal" || end == "tmp")
        };
        // The folders stay, because each may be a mount point or a link to another disk. A log in
        // `member/wal` can be left over from before the member got `--wal-dir`.
        remove_entries(&wal_folder(self.root), &is_segment)?;
        if let Some(wal_dir) = self.wal_dir {
            let is_other_part = |name: &OsString| parts.log != WAL && name != "lost+found";
            remove_entries(wal_dir, &|name| is_segment(name) || is_other_part(name))?;
        }
        remove_entries(&snap_folder(self.root), &|name| name != DB && name != "lost+found")?;
        former_files(self.root)?.iter().try_for_each(|folder| remove(folder))?;
        let log = self.member.join(log_folder(&parts.log));
        if parts.log != WAL && self.wal_dir.is_none() {
            remove(&log)?;
        }
        remove_entries(&self.member, &|name| {
            name == parts.engine.as_str() || OWN_ENTRIES.iter().any(|own| name == own)
        })
    }

    fn withdraw_note(&self) -> Result<(), Error> {
        if PartNames::is_noted(&self.member) { PartNames::withdraw(&self.member) } else { Ok(()) }
    }

    fn place_log(&self) -> Result<(), Error> {
        move_entries(&wal_folder(&self.new_root()), &self.wal(), &|_| true)
    }

    fn place_snap_file(&self) -> Result<(), Error> {
        move_entries(&snap_folder(&self.new_root()), &snap_folder(self.root), &|name| name != DB)
    }

    fn place_database(&self) -> Result<(), Error> {
        self.check_new_database()?;
        move_entries(&snap_folder(&self.new_root()), &snap_folder(self.root), &|name| name == DB)
    }

    fn check_new_database(&self) -> Result<(), Error> {
        let path = snap_folder(&self.new_root()).join(DB);
        if path.exists() {
            return Ok(());
        }
        Err(Error::DataDir(format!(
            "the conversion of {} for etcd is not finished, and {} is missing: put it back, or \
             replace this member",
            self.root.display(),
            path.display()
        )))
    }

    /// If an administrator runs the conversion, the member's user must own the new files.
    fn give_to_owner(&self) -> Result<(), Error> {
        let about = fs::metadata(&self.member);
        let about = about.map_err(|error| refused("stat", &self.member, &error))?;
        if !rustix::process::geteuid().is_root() || about.uid() == 0 {
            return Ok(());
        }
        let is_etcds = |name: &OsString| {
            name == DB
                || Path::new(name).extension().is_some_and(|end| end == "wal" || end == "snap")
        };
        for folder in [self.wal(), snap_folder(self.root)].iter().filter(|folder| folder.is_dir()) {
            let files = names(folder)?.into_iter().filter(is_etcds).map(|name| folder.join(name));
            for path in files.chain([folder.clone()]) {
                let given = lchown(&path, Some(about.uid()), Some(about.gid()));
                given.map_err(|error| refused("changing the owner of", &path, &error))?;
            }
        }
        Ok(())
    }
}

/// Removes the chosen files and folders of a directory, durably. The directory may be missing.
fn remove_entries(directory: &Path, chosen: &dyn Fn(&OsString) -> bool) -> Result<(), Error> {
    if !directory.exists() {
        return Ok(());
    }
    for path in names(directory)?.into_iter().filter(chosen).map(|name| directory.join(name)) {
        let removed =
            if path.is_dir() { fs::remove_dir_all(&path) } else { fs::remove_file(&path) };
        removed.map_err(|error| refused("removing", &path, &error))?;
    }
    sync(directory)
}
