//! Frees obsolete files at once, and removes their names much later.
//!
//! `kubeadm upgrade` copies the directory of a running member with `cp -r`, which fails if a name
//! that it has listed is gone when it gets there. A busy engine replaces files every few seconds.

use std::fs::{self, File};
use std::path::{Path, PathBuf};

use home::{SoleLink, free_gradually};

/// The number of names that are removed together. With 1 MB of writes in a second, that happens
/// about every half hour.
const NAMES_MAX: usize = 400;

/// The names of obsolete files, which refer to empty files. Dropping this value removes them.
/// Errors are ignored, because the next opening of the tree removes all files that it does not use.
pub(crate) struct Vacated {
    /// The temporary name of an empty file.
    spare: PathBuf,
    names: Vec<PathBuf>,
}

impl Vacated {
    pub(crate) fn new(spare: PathBuf) -> Self {
        Self { spare, names: Vec::new() }
    }

    /// Replaces a file with an empty one. Other hard links to the file keep its content.
    pub(crate) fn vacate(&mut self, path: &Path) {
        free(path, || {
            if File::create(&self.spare).and_then(|_| fs::rename(&self.spare, path)).is_ok() {
                self.names.push(path.to_owned());
            } else {
                // A full disk may have no room even for an empty file.
                let _ = fs::remove_file(path);
            }
        });
        if self.names.len() >= NAMES_MAX {
            self.remove_names();
        }
    }

    fn remove_names(&mut self) {
        for name in self.names.drain(..) {
            let _ = fs::remove_file(name);
        }
    }
}

impl Drop for Vacated {
    fn drop(&mut self) {
        self.remove_names();
    }
}

/// Lets `unlink` take a file's name away, and then frees its space gradually.
pub(crate) fn free(path: &Path, unlink: impl FnOnce()) {
    let file = File::options().write(true).open(path).ok();
    let name = file.as_ref().and_then(SoleLink::of);
    unlink();
    if let Some((file, name)) = file.zip(name) {
        free_gradually(&file, name);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_are_removed_together_and_links_keep_their_content() -> std::io::Result<()> {
        let folder = tempfile::tempdir()?;
        let path = |name: &str| folder.path().join(name);
        let mut vacated = Vacated::new(path("spare"));
        for number in 0..=NAMES_MAX {
            let file = path(&number.to_string());
            fs::write(&file, "content")?;
            if number == 0 {
                fs::hard_link(&file, path("backup"))?;
            }
            vacated.vacate(&file);
            let first = fs::read(path("0")).ok();
            assert_eq!(first, (number + 1 < NAMES_MAX).then(Vec::new));
        }
        drop(vacated);
        assert_eq!(fs::read(path("backup"))?, b"content");
        assert_eq!(fs::read_dir(folder.path())?.count(), 1);
        Ok(())
    }
}
