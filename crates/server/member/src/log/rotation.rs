//! A log file that begins anew when it is full.
//!
//! Full files get the names that the library of etcd gives them: `etcd.log` becomes
//! `etcd-2026-01-31T23-59-59.000.log`, with the time at which it was full. So tools and settings
//! for etcd's log files apply to these, too.

use std::fs::{self, DirBuilder, File, OpenOptions};
use std::io::{self, Write as _};
use std::os::unix::fs::{DirBuilderExt as _, MetadataExt as _, OpenOptionsExt as _, chown};
use std::path::{Path, PathBuf};
use std::sync::mpsc::{SyncSender, sync_channel};
use std::thread;
use std::time::Duration;

use flate2::Compression;
use flate2::write::GzEncoder;
use jiff::civil::DateTime;
use jiff::tz::TimeZone;
use jiff::{SignedDuration, Timestamp};

use config::Rotation;

/// The time in the name of a full file.
const TIME_FORMAT: &str = "%Y-%m-%dT%H-%M-%S%.3f";

/// The end of the name of a compressed file.
const COMPRESSED_SUFFIX: &str = ".gz";

/// The log file, and what happens to it when it is full.
#[derive(Debug)]
pub(super) struct RotatingFile {
    path: PathBuf,
    file: File,
    bytes: u64,
    bytes_max: u64,
    is_local_time: bool,
    /// Wakes the thread that compresses and deletes full files.
    wake: SyncSender<()>,
}

impl RotatingFile {
    /// Opens or creates the file, and the directories above it.
    pub(super) fn open(path: &Path, config: &Rotation) -> io::Result<Self> {
        DirBuilder::new().recursive(true).mode(0o755).create(directory(path))?;
        let mut options = OpenOptions::new();
        let file = options.create(true).append(true).mode(0o600).open(path)?;
        let bytes = file.metadata()?.len();
        let rotated = RotatedFiles::new(path, config);
        // The thread looks at all files each time, so one message covers those that follow soon.
        let (wake, wakeups) = sync_channel(1);
        thread::Builder::new().name("log-files".to_owned()).spawn(move || {
            // Errors are ignored, because a member must not stop if its log files cannot be
            // changed. The next full file leads to another attempt.
            wakeups.iter().for_each(|()| drop(rotated.clean_up(Timestamp::now())));
        })?;
        // An earlier run may have ended before its files were compressed.
        wake.send(()).expect("the thread has just begun");
        let (bytes_max, is_local_time) = (config.bytes_max, config.is_local_time);
        Ok(Self { path: path.to_owned(), file, bytes, bytes_max, is_local_time, wake })
    }

    pub(super) fn file(&self) -> &File {
        &self.file
    }

    /// Writes a line. A line that is longer than the limit has a file of its own.
    pub(super) fn write(&mut self, line: &[u8]) -> io::Result<()> {
        let bytes = u64::try_from(line.len()).expect("a length has 64 bits");
        if self.bytes > 0 && self.bytes + bytes > self.bytes_max {
            // If the file cannot be renamed, the log continues in it.
            drop(self.rotate());
        }
        self.file.write_all(line)?;
        self.bytes += bytes;
        Ok(())
    }

    /// Renames the file, and begins a new one with the same owner and permissions.
    fn rotate(&mut self) -> io::Result<()> {
        let metadata = self.file.metadata()?;
        match fs::rename(&self.path, unused_name(&self.path, self.is_local_time, Timestamp::now()))
        {
            // The file was removed, perhaps with its directory.
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                DirBuilder::new().recursive(true).mode(0o755).create(directory(&self.path))?;
            }
            renamed => renamed?,
        }
        let mut options = OpenOptions::new();
        options.create(true).append(true).mode(metadata.mode());
        self.file = options.open(&self.path)?;
        self.bytes = 0;
        // This fails if the thread is awake already.
        let _ = self.wake.try_send(());
        chown(&self.path, Some(metadata.uid()), Some(metadata.gid()))
    }
}

/// The name that a file gets when it is full. If another file became full in the same millisecond,
/// the name has the next one.
fn unused_name(path: &Path, is_local_time: bool, mut now: Timestamp) -> PathBuf {
    loop {
        let name = rotated_name(path, is_local_time, now);
        if !name.exists() && !compressed_name(&name).exists() {
            return name;
        }
        now += SignedDuration::from_millis(1);
    }
}

fn compressed_name(path: &Path) -> PathBuf {
    let mut name = path.as_os_str().to_owned();
    name.push(COMPRESSED_SUFFIX);
    name.into()
}

fn rotated_name(path: &Path, is_local_time: bool, now: Timestamp) -> PathBuf {
    let zone = if is_local_time { TimeZone::system() } else { TimeZone::UTC };
    let (beginning, end) = name_affixes(path);
    path.with_file_name(format!("{beginning}{}{end}", now.to_zoned(zone).strftime(TIME_FORMAT)))
}

/// The directory of a file. It is `.` for a name alone.
fn directory(path: &Path) -> &Path {
    let parent = path.parent().filter(|parent| *parent != Path::new(""));
    parent.unwrap_or(Path::new("."))
}

/// The parts of a full file's name before and after the time.
fn name_affixes(path: &Path) -> (String, String) {
    let name = path.file_name().unwrap_or_default().to_string_lossy();
    let (stem, suffix) = name.split_at(name.rfind('.').unwrap_or(name.len()));
    (format!("{stem}-"), suffix.to_owned())
}

/// The full files of a log, and how long they are kept.
#[derive(Debug)]
struct RotatedFiles {
    directory: PathBuf,
    prefix: String,
    suffix: String,
    files_max: usize,
    age_max: Option<Duration>,
    compresses: bool,
}

impl RotatedFiles {
    fn new(path: &Path, config: &Rotation) -> Self {
        let (prefix, suffix) = name_affixes(path);
        Self {
            directory: directory(path).to_owned(),
            prefix,
            suffix,
            files_max: config.files_max,
            age_max: config.age_max,
            compresses: config.compresses,
        }
    }

    /// Deletes the files that are too old or too many, and compresses the others.
    fn clean_up(&self, now: Timestamp) -> io::Result<()> {
        if self.files_max == usize::MAX && self.age_max.is_none() && !self.compresses {
            return Ok(());
        }
        let mut files: Vec<(DateTime, String)> = Vec::new();
        for entry in fs::read_dir(&self.directory)? {
            let entry = entry?;
            let name = entry.file_name().to_string_lossy().into_owned();
            if entry.file_type()?.is_file()
                && let Some(time) = self.parse_time(&name)
            {
                files.push((time, name));
            }
        }
        files.sort_unstable_by(|a, b| b.cmp(a));
        let oldest = self.age_max.and_then(|age| now.checked_sub(age).ok());
        let oldest = oldest.map(|oldest| oldest.to_zoned(TimeZone::UTC).datetime());
        // A file can exist twice if its compression was interrupted.
        let (mut count, mut previous) = (0, None);
        for (time, name) in files {
            if previous.replace(time) != Some(time) {
                count += 1;
            }
            let path = self.directory.join(&name);
            if count > self.files_max || oldest.is_some_and(|oldest| time < oldest) {
                fs::remove_file(path)?;
            } else if self.compresses && !name.ends_with(COMPRESSED_SUFFIX) {
                compress(&path)?;
            }
        }
        Ok(())
    }

    /// The time in a full file's name, or `None` if the file does not belong to this log.
    fn parse_time(&self, name: &str) -> Option<DateTime> {
        let name = name.strip_prefix(&self.prefix)?;
        let time =
            |name: &str| DateTime::strptime(TIME_FORMAT, name.strip_suffix(&self.suffix)?).ok();
        time(name).or_else(|| time(name.strip_suffix(COMPRESSED_SUFFIX)?))
    }
}

/// Replaces a file with its compressed form, with the same owner and permissions.
fn compress(path: &Path) -> io::Result<()> {
    let mut source = File::open(path)?;
    let metadata = source.metadata()?;
    let target = compressed_name(path);
    let mut options = OpenOptions::new();
    options.create(true).write(true).truncate(true).mode(metadata.mode());
    let mut encoder = GzEncoder::new(options.open(&target)?, Compression::default());
    io::copy(&mut source, &mut encoder)?;
    encoder.finish()?;
    chown(&target, Some(metadata.uid()), Some(metadata.gid()))?;
    fs::remove_file(path)
}

#[cfg(test)]
mod tests;
