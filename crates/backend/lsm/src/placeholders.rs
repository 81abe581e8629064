//! Frees obsolete files at once, and removes their names much later.
//!
//! `kubeadm upgrade` copies the directory of a running member with `cp -r`, which fails if a name
//! that it has listed is gone when it gets there. A busy engine replaces files every few seconds.

use std::fs::{self, File};
use std::path::{Path, PathBuf};

use home::{SoleLink, free_gradually};

/// The number of names that are removed together. With 1 MB of writes in a second, that happens
/// about every half hour.
const PLACEHOLDERS_MAX: usize = 400;

/// The names of obsolete files, which refer to empty files. Dropping this value removes them.
/// Errors are ignored, because the next opening of the tree removes all files that it does not use.
pub(crate) struct EmptyPlaceholders {
    /// The temporary name of an empty file.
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
                // A full disk may have no room even for an empty file.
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

/// Lets `unlink` take a file's name away, and then frees its space gradually.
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
