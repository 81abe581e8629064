//! A value that is made from files, and made again when they have changed.

use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{SystemTime, UNIX_EPOCH};
use std::{fmt, fs};

use parking_lot::Mutex;
use tracing::{info, warn};

use crate::Error;

/// The coarsest resolution of time stamps in file systems. Within this time after a change, a file
/// may change again and keep its time stamp.
const TICK_NS: i128 = 2_000_000_000;

/// A value that is made from files. Checking whether the files have changed takes microseconds, so
/// every handshake can do it.
pub(crate) struct Reloading<T> {
    files: Vec<PathBuf>,
    make: Box<dyn Fn() -> Result<T, Error> + Send + Sync>,
    state: Mutex<State<T>>,
}

struct State<T> {
    made: Option<Arc<T>>,
    /// The metadata of the files just before the last attempt to make the value.
    looks: Vec<Option<Look>>,
    /// Whether every further change of a file changes its metadata. This is not so shortly after a
    /// change, see [`TICK_NS`].
    is_settled: bool,
    /// The last error, so that it is logged once.
    complaint: Option<Error>,
}

/// The metadata that shows whether a file has changed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Look {
    device: u64,
    inode: u64,
    bytes: u64,
    modified_ns: i128,
    changed_ns: i128,
}

impl<T> Reloading<T> {
    /// Does not read the files yet.
    pub(crate) fn new(
        files: Vec<PathBuf>,
        make: impl Fn() -> Result<T, Error> + Send + Sync + 'static,
    ) -> Self {
        let state = State { made: None, looks: Vec::new(), is_settled: false, complaint: None };
        Self { files, make: Box::new(make), state: Mutex::new(state) }
    }

    /// The value for the current contents of the files. If they are not usable, returns the last
    /// value.
    ///
    /// # Errors
    ///
    /// When the files are not usable and never were.
    pub(crate) fn current(&self) -> Result<Arc<T>, Error> {
        self.current_at(SystemTime::now())
    }

    fn current_at(&self, now: SystemTime) -> Result<Arc<T>, Error> {
        let mut state = self.state.lock();
        let looks: Vec<_> = self.files.iter().map(|file| Look::at(file)).collect();
        let is_same = looks == state.looks;
        if let Some(made) = state.made.as_ref().filter(|_| is_same && state.is_settled) {
            return Ok(Arc::clone(made));
        }
        // This stores the metadata from before the files are read. If a file is written while it is
        // read, the next call notices a difference.
        let now_ns = nanoseconds(now);
        state.is_settled = looks.iter().flatten().all(|look| look.changed_ns + TICK_NS < now_ns);
        state.looks = looks;
        match (self.make)() {
            Ok(made) => {
                let made = Arc::new(made);
                let former = state.made.replace(Arc::clone(&made));
                state.complaint = None;
                // Shortly after a change, files are read again although their metadata is the same.
                if former.is_some() && !is_same {
                    info!("files" = ?self.files, "using changed TLS files");
                }
                Ok(made)
            }
            Err(error) => {
                let Some(former) = state.made.clone() else { return Err(error) };
                if state.complaint.as_ref() != Some(&error) {
                    warn!(
                        "error" = %error,
                        "failed to use changed TLS files; the former ones stay in use"
                    );
                    state.complaint = Some(error);
                }
                Ok(former)
            }
        }
    }
}

impl<T> fmt::Debug for Reloading<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Reloading").field("files", &self.files).finish_non_exhaustive()
    }
}

impl Look {
    /// The metadata of a file, or `None` if it cannot be read.
    fn at(file: &Path) -> Option<Self> {
        let found = fs::metadata(file).ok()?;
        let ns = |seconds: i64, rest: i64| i128::from(seconds) * 1_000_000_000 + i128::from(rest);
        Some(Self {
            device: found.dev(),
            inode: found.ino(),
            bytes: found.size(),
            modified_ns: ns(found.mtime(), found.mtime_nsec()),
            changed_ns: ns(found.ctime(), found.ctime_nsec()),
        })
    }
}

fn nanoseconds(time: SystemTime) -> i128 {
    let since = time.duration_since(UNIX_EPOCH).unwrap_or_default();
    i128::try_from(since.as_nanos()).unwrap_or(i128::MAX)
}

#[cfg(test)]
mod tests;
