//! Frees a temporary file's disk space while it is being copied, by punching holes behind the
//! reader. A backup then needs space for only one copy.

use std::fs::File;
use std::io::{self, Read};
use std::path::Path;

/// Space is freed in steps of this size, because each step writes to the file system's journal.
const STEP_BYTES: u64 = 4 << 20;

/// Returns whether the file system of `directory` supports hole punching, so that a backup can free
/// its temporary file early.
pub fn can_drain(directory: &Path) -> bool {
    tempfile::tempfile_in(directory).is_ok_and(|file| punch_hole(&file, 0).is_ok())
}

/// Reads a file once, and deallocates the data that it has read.
pub(crate) struct DrainingReader {
    file: File,
    read_bytes: u64,
    freed_bytes: u64,
}

impl DrainingReader {
    pub(crate) fn open(path: &Path) -> io::Result<Self> {
        Ok(Self {
            file: File::options().read(true).write(true).open(path)?,
            read_bytes: 0,
            freed_bytes: 0,
        })
    }
}

impl Read for DrainingReader {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let count = self.file.read(buffer)?;
        self.read_bytes += count as u64;
        while self.read_bytes - self.freed_bytes >= STEP_BYTES {
            // If this fails, the space is freed when the file is deleted.
            drop(punch_hole(&self.file, self.freed_bytes));
            self.freed_bytes += STEP_BYTES;
        }
        Ok(count)
    }
}

fn punch_hole(file: &File, offset: u64) -> io::Result<()> {
    use rustix::fs::{FallocateFlags, fallocate};

    Ok(fallocate(file, FallocateFlags::PUNCH_HOLE | FallocateFlags::KEEP_SIZE, offset, STEP_BYTES)?)
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    #[test]
    fn a_file_is_read_intact_and_freed_where_the_file_system_allows_it() -> io::Result<()> {
        let directory = tempfile::tempdir()?;
        let path = directory.path().join("draft");
        let content = vec![7; (8 << 20) + 5];
        fs::write(&path, &content)?;
        let mut copy = Vec::new();
        io::copy(&mut DrainingReader::open(&path)?, &mut copy)?;
        assert!(copy == content);
        let is_freed = fs::read(&path)?[..8 << 20] == vec![0; 8 << 20];
        assert_eq!(is_freed, can_drain(directory.path()));
        Ok(())
    }
}
