//! The small files that a start reads before it opens the engine.
//!
//! ```text
//!   DIR/member/timeline.json   the timeline, the other voters, and whether the member is fenced
//!   DIR/member/forced          a token and the peer URLs, while --force-new-cluster is set
//!   DIR/member/forced-ids      the used IDs of --force-new-cluster-on, one in each line
//! ```

use std::fs::{self, File, Permissions};
use std::io::{self, Write};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

use lifecycle::fencing::TimelineRecord;
use lifecycle::force::{ForceRecord, LastStart};

use crate::Error;
use crate::directory::{FORCE_IDS, FORCE_TOKEN, TIMELINE, io_error, sync_directory};

/// The files of one data directory. Each write is atomic and durable.
#[derive(Clone, Debug)]
pub struct RecoveryFiles {
    member: PathBuf,
}

impl RecoveryFiles {
    /// The files in this data directory. It need not exist.
    #[must_use]
    pub fn at(data_dir: &Path) -> Self {
        Self { member: data_dir.join("member") }
    }

    /// The record of the timeline, or the default if there is none.
    ///
    /// # Errors
    ///
    /// When the file cannot be read, or is damaged.
    pub fn timeline(&self) -> Result<TimelineRecord, Error> {
        let Some(bytes) = self.read(TIMELINE)? else { return Ok(TimelineRecord::default()) };
        serde_json::from_slice(&bytes).map(TimelineRecord::reloaded).map_err(|error| {
            Error::DataDir(format!(
                "{} is damaged ({error}); remove it unless this member was fenced",
                self.member.join(TIMELINE).display()
            ))
        })
    }

    /// Stores the record. A blank one needs no file.
    ///
    /// # Errors
    ///
    /// When the file system reports an error.
    pub fn set_timeline(&self, record: &TimelineRecord) -> Result<(), Error> {
        let text = serde_json::to_string(record).expect("the record is plain data");
        let written = self.write(TIMELINE, (!record.is_blank()).then_some(&text));
        // A fence must be stored and lifted on a full disk too. The file's block has room for it,
        // and a torn write keeps the member out.
        let was_fenced = || self.timeline().is_ok_and(|stored| stored.fence().is_some());
        let path = self.member.join(TIMELINE);
        written.or_else(|error| match record.fence().is_some() || was_fenced() {
            true => overwrite_in_place(&path, &text).map_err(|_| error),
            false => Err(error),
        })
    }

    /// What the directory remembers about `--force-new-cluster`.
    ///
    /// # Errors
    ///
    /// When a file cannot be read.
    pub fn force_record(&self) -> Result<ForceRecord, Error> {
        let text = |name| -> Result<_, Error> {
            Ok(self.read(name)?.map(|bytes| String::from_utf8_lossy(&bytes).into_owned()))
        };
        Ok(ForceRecord {
            last_start: LastStart::parse(text(FORCE_TOKEN)?.as_deref()),
            used_ids: text(FORCE_IDS)?.unwrap_or_default().lines().map(String::from).collect(),
        })
    }

    /// Stores what differs in this record. The two files are those that release 0.1.4 reads.
    ///
    /// # Errors
    ///
    /// When the file system reports an error.
    pub fn set_force_record(&self, record: &ForceRecord) -> Result<(), Error> {
        let stored = self.force_record()?;
        if stored.last_start != record.last_start {
            self.write(FORCE_TOKEN, record.last_start.to_text().as_deref())?;
        }
        if stored.used_ids != record.used_ids {
            self.write(
                FORCE_IDS,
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

/// Changes a file without giving up its space.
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
        // The member's user must be able to read what root has written with `etcdutl`.
        file.set_permissions(Permissions::from_mode(0o644))?;
    }
    file.write_all(text.as_bytes())?;
    file.sync_all()?;
    fs::rename(temporary, path)
}
