//! Reads and writes the small disaster recovery files that a member reads at startup, before it
//! opens its engine.
//!
//! ```text
//!   DIR/member/timeline.json   the timeline, the other members, and whether the member is fenced
//!   DIR/member/fenced          exists while the member is fenced, in case that file is damaged
//!   DIR/member/forced          exists if the last start used --force-new-cluster; contains
//!                              the token for --force-new-cluster-again, and the peer URLs
//!   DIR/member/forced-ids      the IDs that --force-new-cluster-on has already used, one per line
//! ```

use std::fs::{self, File, Permissions};
use std::io::{self, Write};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

use lifecycle::fencing::TimelineRecord;
use lifecycle::force::{ForceRecord, LastStart};

use crate::Error;
use crate::directory::{
    FENCED_FILE, FORCE_IDS_FILE, FORCE_TOKEN_FILE, TIMELINE_FILE, io_error, sync_directory,
};

/// The recovery files of one data directory. Each write is atomic and durable, with one exception:
/// on a full disk, fencing or unfencing the member overwrites the file in place.
#[derive(Clone, Debug)]
pub struct RecoveryFiles {
    member: PathBuf,
}

impl RecoveryFiles {
    /// Locates the files in this data directory, which need not exist.
    #[must_use]
    pub fn at(data_dir: &Path) -> Self {
        Self { member: data_dir.join("member") }
    }

    /// Reads the timeline record, or returns the default if the file does not exist.
    ///
    /// # Errors
    ///
    /// Fails if the file is unreadable or damaged.
    pub fn timeline(&self) -> Result<TimelineRecord, Error> {
        let Some(bytes) = self.read(TIMELINE_FILE)? else { return Ok(TimelineRecord::default()) };
        serde_json::from_slice(&bytes).map(TimelineRecord::reloaded).map_err(|error| {
            Error::DataDir(format!(
                "{} is damaged ({error}); if the file `{FENCED_FILE}` is next to it, this member \
                 is fenced: replace the member, or remove both files to lift the fence",
                self.member.join(TIMELINE_FILE).display()
            ))
        })
    }

    /// Removes a damaged timeline record, unless the member is fenced. A running member rebuilds
    /// the record from its engine and its peers. Returns whether the file was removed.
    ///
    /// If an intact record has a fence, this also adds the `fenced` file where it is missing.
    ///
    /// # Errors
    ///
    /// Fails on an I/O error.
    pub fn discard_damaged_timeline(&self) -> Result<bool, Error> {
        let Some(bytes) = self.read(TIMELINE_FILE)? else { return Ok(false) };
        let is_marked = self.member.join(FENCED_FILE).exists();
        match serde_json::from_slice::<TimelineRecord>(&bytes) {
            Ok(record) if record.fence().is_some() && !is_marked => {
                self.write(FENCED_FILE, Some("")).map(|()| false)
            }
            Err(_) if !is_marked => self.write(TIMELINE_FILE, None).map(|()| true),
            _ => Ok(false),
        }
    }

    /// Stores the timeline record. A blank record removes the file.
    ///
    /// # Errors
    ///
    /// Fails on an I/O error.
    pub fn set_timeline(&self, record: &TimelineRecord) -> Result<(), Error> {
        // A failure here must not keep the fence from being stored.
        let marked = self.write(FENCED_FILE, record.fence().map(|_| ""));
        let text = serde_json::to_string(record).expect("the record is plain data");
        let written = self.write(TIMELINE_FILE, (!record.is_blank()).then_some(&text));
        // Fencing and unfencing the member must work on a full disk too, so fall back to
        // overwriting the file. Its existing block has enough space. A torn write is safe, because
        // a damaged file stops a fenced member from starting.
        let was_fenced = || self.timeline().is_ok_and(|stored| stored.fence().is_some());
        let path = self.member.join(TIMELINE_FILE);
        written.or_else(|error| match record.fence().is_some() || was_fenced() {
            true => overwrite_in_place(&path, &text).map_err(|_| error),
            false => Err(error),
        })?;
        marked
    }

    /// Reads what earlier starts have recorded about `--force-new-cluster`.
    ///
    /// # Errors
    ///
    /// Fails if a file is unreadable.
    pub fn force_record(&self) -> Result<ForceRecord, Error> {
        let text = |name| -> Result<_, Error> {
            Ok(self.read(name)?.map(|bytes| String::from_utf8_lossy(&bytes).into_owned()))
        };
        Ok(ForceRecord {
            last_start: LastStart::parse(text(FORCE_TOKEN_FILE)?.as_deref()),
            used_ids: text(FORCE_IDS_FILE)?.unwrap_or_default().lines().map(String::from).collect(),
        })
    }

    /// Writes the fields of `record` that have changed. They are in two files, for compatibility
    /// with release 0.1.4.
    ///
    /// # Errors
    ///
    /// Fails on an I/O error.
    pub fn set_force_record(&self, record: &ForceRecord) -> Result<(), Error> {
        let stored = self.force_record()?;
        if stored.last_start != record.last_start {
            self.write(FORCE_TOKEN_FILE, record.last_start.to_text().as_deref())?;
        }
        if stored.used_ids != record.used_ids {
            self.write(
                FORCE_IDS_FILE,
                Some(&record.used_ids.iter().fold(String::new(), |all, id| all + id + "\n")),
            )?;
        }
        Ok(())
    }

    fn read(&self, name: &str) -> Result<Option<Vec<u8>>, Error> {
        let path = self.member.join(name);
        let bytes = path.exists().then(|| fs::read(&path)).transpose();
        bytes.map_err(|error| io_error("cannot read", &path, &error))
    }

    fn write(&self, name: &str, text: Option<&str>) -> Result<(), Error> {
        let path = self.member.join(name);
        let changed = match text {
            Some(text) => replace_atomically(&path, text),
            None if path.exists() => fs::remove_file(&path),
            None => return Ok(()),
        };
        let synced = changed.and_then(|()| sync_directory(&self.member));
        synced.map_err(|error| io_error("cannot write", &path, &error))
    }
}

/// Overwrites an existing file without releasing its disk blocks, which works on a full disk.
fn overwrite_in_place(path: &Path, text: &str) -> io::Result<()> {
    let mut file = File::options().write(true).open(path)?;
    file.write_all(text.as_bytes())?;
    file.set_len(text.len() as u64)?;
    file.sync_all()
}

fn replace_atomically(path: &Path, text: &str) -> io::Result<()> {
    let temporary = path.with_added_extension("tmp");
    let mut file = File::create(&temporary)?;
    if rustix::process::geteuid().is_root() {
        // The member's user must be able to read a file that root has written with `etcdutl`.
        file.set_permissions(Permissions::from_mode(0o644))?;
    }
    file.write_all(text.as_bytes())?;
    file.sync_all()?;
    fs::rename(temporary, path)
}
