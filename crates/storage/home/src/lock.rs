//! File locks that are released when their owner is dropped.

use std::fs::{File, TryLockError};
use std::ops::Deref;

/// An open file that releases its locks when it is dropped.
///
/// Closing a [`File`] is not enough, because a lock is shared by all duplicates of the descriptor.
/// If another thread spawns a child process, the child holds a duplicate until it calls `exec`.
#[derive(Debug)]
pub struct LockableFile(File);

/// Whether a lock is shared or exclusive.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LockMode {
    /// Excludes only exclusive locks. The file must be open for reading.
    Shared,
    /// Excludes all locks. The file must be open for writing.
    Exclusive,
}

impl LockableFile {
    /// Takes an open file description (OFD) lock, as etcd does for its WAL. OFD locks do not
    /// conflict with those of [`File::try_lock`]. Falls back to `flock` on systems without OFD
    /// locks.
    ///
    /// # Errors
    ///
    /// Returns [`TryLockError::WouldBlock`] if another handle has a conflicting lock, even in this
    /// process.
    pub fn try_lock_ofd(&self, mode: LockMode) -> Result<(), TryLockError> {
        use nix::errno::Errno;
        use nix::libc::{F_RDLCK, F_WRLCK};

        match self.set_lock(if mode == LockMode::Shared { F_RDLCK } else { F_WRLCK }) {
            Ok(()) => return Ok(()),
            Err(Errno::EAGAIN | Errno::EACCES) => return Err(TryLockError::WouldBlock),
            // Some sandboxes lack OFD locks. etcd also falls back to `flock` there.
            Err(Errno::EINVAL) => {}
            Err(error) => return Err(TryLockError::Error(error.into())),
        }
        match mode {
            LockMode::Shared => self.0.try_lock_shared(),
            LockMode::Exclusive => self.0.try_lock(),
        }
    }

    fn set_lock(&self, kind: nix::libc::c_int) -> nix::Result<()> {
        use nix::fcntl::{FcntlArg, fcntl};
        use nix::libc::{SEEK_SET, flock};

        // The types of the fields differ between targets.
        #[expect(clippy::cast_possible_truncation, reason = "both constants are below 4")]
        let whole_file =
            flock { l_type: kind as _, l_whence: SEEK_SET as _, l_start: 0, l_len: 0, l_pid: 0 };
        fcntl(&self.0, FcntlArg::F_OFD_SETLK(&whole_file)).map(drop)
    }
}

impl From<File> for LockableFile {
    fn from(file: File) -> Self {
        Self(file)
    }
}

impl Deref for LockableFile {
    type Target = File;

    fn deref(&self) -> &File {
        &self.0
    }
}

impl Drop for LockableFile {
    fn drop(&mut self) {
        // If unlocking fails, the lock is released when the last duplicate of the descriptor is
        // closed.
        let _best_effort = self.0.unlock();
        let _best_effort = self.set_lock(nix::libc::F_UNLCK);
    }
}

#[cfg(test)]
mod tests {
    use std::io;

    use super::*;

    type LockFn = fn(&LockableFile) -> Result<(), TryLockError>;

    /// Each kind of lock, in its shared and its exclusive form.
    const KINDS: [[LockFn; 2]; 2] = [
        [|file| file.try_lock_shared(), |file| file.try_lock()],
        [|file| file.try_lock_ofd(LockMode::Shared), |file| file.try_lock_ofd(LockMode::Exclusive)],
    ];

    #[test]
    fn a_duplicated_descriptor_does_not_keep_the_lock_after_drop() -> io::Result<()> {
        let file = tempfile::NamedTempFile::new()?;
        let open = || file.reopen().map(LockableFile::from);
        for [shared, exclusive] in KINDS {
            for lock in [shared, exclusive] {
                let owner = open()?;
                lock(&owner)?;
                let _inherited = owner.try_clone()?;
                drop(open()?);
                assert!(matches!(exclusive(&open()?), Err(TryLockError::WouldBlock)));
                drop(owner);
                exclusive(&open()?)?;
            }
        }
        Ok(())
    }

    #[test]
    fn releasing_one_shared_lock_keeps_the_others() -> io::Result<()> {
        let file = tempfile::NamedTempFile::new()?;
        let open = || file.reopen().map(LockableFile::from);
        for [shared, exclusive] in KINDS {
            let owner = open()?;
            shared(&owner)?;
            shared(&open()?)?;
            assert!(matches!(exclusive(&open()?), Err(TryLockError::WouldBlock)));
        }
        Ok(())
    }
}
