//! Log rotation: a log file is renamed when it reaches its size limit, and a new one is started.
//!
//! Rotated files follow the naming scheme of lumberjack, the library that etcd uses: `etcd.log`
//! becomes `etcd-2026-01-31T23-59-59.000.log`, with the time of the rotation. So tools and settings
//! for etcd's log files work unchanged.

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

/// The format of the timestamp in a rotated file's name.
const TIME_FORMAT: &str = "%Y-%m-%dT%H-%M-%S%.3f";

const COMPRESSED_SUFFIX: &str = ".gz";

/// A log file that is rotated when it reaches `bytes_max`.
#[derive(Debug)]
pub(super) struct RotatingFile {
    path: PathBuf,
    file: File,
    bytes: u64,
    bytes_max: u64,
    is_local_time: bool,
    /// Wakes the thread that compresses and deletes rotated files.
    wake: SyncSender<()>,
}

impl RotatingFile {
    /// Opens or creates the file, and creates its parent directories.
    pub(super) fn open(path: &Path, config: &Rotation) -> io::Result<Self> {
        DirBuilder::new().recursive(true).mode(0o755).create(directory(path))?;
        let mut options = OpenOptions::new();
        let file = options.create(true).append(true).mode(0o600).open(path)?;
        let bytes = file.metadata()?.len();
        let rotated = RotatedFiles::new(path, config);
        // The thread scans all files on each wakeup, so one pending wakeup is enough.
        let (wake, wakeups) = sync_channel(1);
        thread::Builder::new().name("log-files".to_owned()).spawn(move || {
            // Errors are ignored, because a member must not stop if its log files cannot be cleaned
            // up. The next rotation retries.
            wakeups.iter().for_each(|()| drop(rotated.clean_up(Timestamp::now())));
        })?;
        // An earlier run may have exited before it compressed its rotated files.
        wake.send(()).expect("the cleanup thread is running");
        let bytes_max = config.bytes_max;
        let is_local_time = config.is_local_time;
        Ok(Self { path: path.to_owned(), file, bytes, bytes_max, is_local_time, wake })
    }

    pub(super) fn file(&self) -> &File {
        &self.file
    }

    /// Writes a line. A line that exceeds the size limit gets a file of its own.
    pub(super) fn write(&mut self, line: &[u8]) -> io::Result<()> {
        let bytes = u64::try_from(line.len()).expect("a length has 64 bits");
        if self.bytes > 0 && self.bytes + bytes > self.bytes_max {
            // If the rotation fails, keep writing to the current file.
            drop(self.rotate());
        }
        self.file.write_all(line)?;
        self.bytes += bytes;
        Ok(())
    }

    /// Renames the file, and creates a new one with the same owner and permissions.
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
        // Sending fails if a wakeup is already pending, which is harmless.
        let _ = self.wake.try_send(());
        copy_owner(&metadata, &self.path)
    }
}

/// Gives `path` the owner of another file. The call is skipped if it would change nothing, because
/// a seccomp filter may kill the process on `chown`.
fn copy_owner(from: &fs::Metadata, path: &Path) -> io::Result<()> {
    let current = path.metadata()?;
    if (current.uid(), current.gid()) == (from.uid(), from.gid()) {
        return Ok(());
    }
    chown(path, Some(from.uid()), Some(from.gid()))
}

/// Returns an unused name for a rotated file. If another file was rotated in the same millisecond,
/// the timestamp is advanced.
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
    let (prefix, suffix) = name_affixes(path);
    path.with_file_name(format!(
        "{prefix}{}{suffix}",
        now.to_zoned_datetime(zone).strftime(TIME_FORMAT)
    ))
}

/// Returns the parent directory of a file, or `.` for a bare file name.
fn directory(path: &Path) -> &Path {
    let parent = path.parent().filter(|parent| *parent != Path::new(""));
    parent.unwrap_or(Path::new("."))
}

/// Returns the text before and after the timestamp in a rotated file's name.
fn name_affixes(path: &Path) -> (String, String) {
    let name = path.file_name().unwrap_or_default().to_string_lossy();
    let (stem, suffix) = name.split_at(name.rfind('.').unwrap_or(name.len()));
    (format!("{stem}-"), suffix.to_owned())
}

/// The location, name pattern and retention policy of a log's rotated files.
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

    /// Deletes the files that exceed the age or count limit, and compresses the others if
    /// configured.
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
        let oldest = oldest.map(|oldest| oldest.to_zoned_datetime(TimeZone::UTC).datetime());
        // After an interrupted compression, a file exists both compressed and uncompressed. Count
        // it once.
        let mut count = 0;
        let mut previous = None;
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

    /// Parses the timestamp in a rotated file's name. Returns `None` if the file does not belong to
    /// this log.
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
    copy_owner(&metadata, &target)?;
    fs::remove_file(path)
}

#[cfg(test)]
mod tests;
