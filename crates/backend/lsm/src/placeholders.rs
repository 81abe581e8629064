//! Replaces obsolete files with empty placeholders, which frees their space at once, and unlinks
//! the placeholders much later.
//!
//! The delay is for `kubeadm upgrade`, which copies the directory of a running member with `cp -r`.
//! That copy fails if a file disappears between being listed and being copied, and a busy engine
//! makes files obsolete every few seconds.

use std::fs::{self, File};
use std::path::{Path, PathBuf};

use home::{SoleLink, free_gradually};

/// Placeholders are unlinked in batches of this size. At 1 MB/s of writes, that happens about every
/// half hour.
const PLACEHOLDERS_MAX: usize = 400;

/// The empty files that stand in for obsolete ones. Dropping this value unlinks them. Errors are
/// ignored, because opening the tree removes all unused files.
pub(crate) struct EmptyPlaceholders {
    /// The path at which an empty file is created before it is renamed into place.
    temp_path: PathBuf,
    paths: Vec<PathBuf>,
}

impl EmptyPlaceholders {
    pub(crate) fn new(temp_path: PathBuf) -> Self {
        Self { temp_path, paths: Vec::new() }
    }

    /// Replaces a file with an empty one. Other hard links to the file keep its content.
    pub(crate) fn replace_with_empty(&mut self, path: &Path) {
        unlink_and_free(path, || {
            if File::create(&self.temp_path).and_then(|_| fs::rename(&self.temp_path, path)).is_ok()
            {
                self.paths.push(path.to_owned());
            } else {
                // A full disk may not even have space for an empty file.
                let _ = fs::remove_file(path);
            }
        });
        if self.paths.len() >= PLACEHOLDERS_MAX {
            self.unlink_all();
        }
    }

    fn unlink_all(&mut self) {
        for path in self.paths.drain(..) {
            let _ = fs::remove_file(path);
        }
    }
}

impl Drop for EmptyPlaceholders {
    fn drop(&mut self) {
        self.unlink_all();
    }
}

/// Calls `unlink` to remove a file's directory entry, and then frees the file's space gradually, so
/// that the disk's discards do not stall Raft log fsyncs. A file with other hard links is only
/// unlinked.
pub(crate) fn unlink_and_free(path: &Path, unlink: impl FnOnce()) {
    let file = File::options().write(true).open(path).ok();
    let sole_link = file.as_ref().and_then(SoleLink::of);
    unlink();
    if let Some((file, sole_link)) = file.zip(sole_link) {
        free_gradually(&file, sole_link);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn placeholders_are_unlinked_in_batches_and_hard_links_keep_their_data() -> std::io::Result<()>
    {
        let temp_dir = tempfile::tempdir()?;
        let path = |name: &str| temp_dir.path().join(name);
        let mut placeholders = EmptyPlaceholders::new(path("spare"));
        for number in 0..=PLACEHOLDERS_MAX {
            let file = path(&number.to_string());
            fs::write(&file, "content")?;
            if number == 0 {
                fs::hard_link(&file, path("backup"))?;
            }
            placeholders.replace_with_empty(&file);
            let first = fs::read(path("0")).ok();
            assert_eq!(first, (number + 1 < PLACEHOLDERS_MAX).then(Vec::new));
        }
        drop(placeholders);
        assert_eq!(fs::read(path("backup"))?, b"content");
        assert_eq!(fs::read_dir(temp_dir.path())?.count(), 1);
        Ok(())
    }
}
