//! A cached value that is loaded from files, and reloaded when they change.

use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{SystemTime, UNIX_EPOCH};
use std::{fmt, fs};

use parking_lot::Mutex;
use tracing::{info, warn};

use crate::Error;

/// The coarsest timestamp resolution among file systems. A file that is modified twice within this
/// time may keep the same timestamp.
const TIMESTAMP_RESOLUTION_NS: i128 = 2_000_000_000;

/// A value that is loaded from files, and reloaded when they change. Checking for changes takes
/// microseconds, so every handshake can do it.
pub(crate) struct Reloading<T> {
    files: Vec<PathBuf>,
    load: Box<dyn Fn() -> Result<T, Error> + Send + Sync>,
    state: Mutex<ReloadState<T>>,
    logs_changes: bool,
}

struct ReloadState<T> {
    value: Option<Arc<T>>,
    /// The metadata of each file, taken just before the last attempt to load the value.
    stamps: Vec<Option<FileStamp>>,
    /// Whether any further change to a file is certain to change its stamp. This is false shortly
    /// after a change; see [`TIMESTAMP_RESOLUTION_NS`].
    are_stamps_reliable: bool,
    /// The last error, so that it is logged once.
    logged_error: Option<Error>,
}

/// The file metadata that is compared to detect a change.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct FileStamp {
    device: u64,
    inode: u64,
    bytes: u64,
    mtime_ns: i128,
    ctime_ns: i128,
}

impl<T> Reloading<T> {
    /// Creates the cache without reading the files yet.
    pub(crate) fn new(
        files: Vec<PathBuf>,
        load: impl Fn() -> Result<T, Error> + Send + Sync + 'static,
    ) -> Self {
        let state = ReloadState {
            value: None,
            stamps: Vec::new(),
            are_stamps_reliable: false,
            logged_error: None,
        };
        Self { files, load: Box::new(load), state: Mutex::new(state), logs_changes: true }
    }

    /// Leaves it to the caches that `load` uses to log changes.
    pub(crate) fn without_change_log(self) -> Self {
        Self { logs_changes: false, ..self }
    }

    /// Returns the value for the current contents of the files. If they cannot be loaded, returns
    /// the last good value.
    ///
    /// # Errors
    ///
    /// Fails if the files have never been loaded successfully, and cannot be loaded now.
    pub(crate) fn current(&self) -> Result<Arc<T>, Error> {
        self.current_at(SystemTime::now())
    }

    fn current_at(&self, now: SystemTime) -> Result<Arc<T>, Error> {
        let mut state = self.state.lock();
        let stamps: Vec<_> = self.files.iter().map(|file| FileStamp::read(file)).collect();
        let is_unchanged = stamps == state.stamps;
        if let Some(value) =
            state.value.as_ref().filter(|_| is_unchanged && state.are_stamps_reliable)
        {
            return Ok(Arc::clone(value));
        }
        // Store the metadata from before the load. If a file is written during the load, the next
        // call sees a difference.
        let now_ns = unix_time_ns(now);
        // A time lies in the future after the clock was set back.
        let is_recent =
            |stamp: &FileStamp| (now_ns - stamp.ctime_ns).abs() <= TIMESTAMP_RESOLUTION_NS;
        state.are_stamps_reliable = !stamps.iter().flatten().any(is_recent);
        state.stamps = stamps;
        match (self.load)() {
            Ok(value) => {
                let value = Arc::new(value);
                let previous = state.value.replace(Arc::clone(&value));
                state.logged_error = None;
                // Shortly after a change, the files are reloaded even if their metadata is the
                // same. Do not log those reloads.
                if self.logs_changes && previous.is_some() && !is_unchanged {
                    info!("files" = ?self.files, "using changed TLS files");
                }
                Ok(value)
            }
            Err(error) => {
                let Some(previous) = state.value.clone() else { return Err(error) };
                if state.logged_error.as_ref() != Some(&error) {
                    warn!(
                        "error" = %error,
                        "failed to use changed TLS files; the former ones stay in use"
                    );
                    state.logged_error = Some(error);
                }
                Ok(previous)
            }
        }
    }
}

impl<T> fmt::Debug for Reloading<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Reloading").field("files", &self.files).finish_non_exhaustive()
    }
}

impl FileStamp {
    /// Reads a file's metadata. Returns `None` if that fails.
    fn read(file: &Path) -> Option<Self> {
        let metadata = fs::metadata(file).ok()?;
        let ns = |seconds: i64, nanos: i64| i128::from(seconds) * 1_000_000_000 + i128::from(nanos);
        Some(Self {
            device: metadata.dev(),
            inode: metadata.ino(),
            bytes: metadata.size(),
            mtime_ns: ns(metadata.mtime(), metadata.mtime_nsec()),
            ctime_ns: ns(metadata.ctime(), metadata.ctime_nsec()),
        })
    }
}

fn unix_time_ns(time: SystemTime) -> i128 {
    let since_epoch = time.duration_since(UNIX_EPOCH).unwrap_or_default();
    i128::try_from(since_epoch.as_nanos()).unwrap_or(i128::MAX)
}

#[cfg(test)]
mod tests;
