//! Input files that may be pipes.

use std::collections::BTreeMap;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::{fs, io};

use parking_lot::Mutex;

/// The content of each pipe that was read, by device and inode. Only flags name pipes.
static PIPES: Mutex<BTreeMap<(u64, u64), Vec<u8>>> = Mutex::new(BTreeMap::new());

/// Reads a file that a flag names. A regular file is read each time, so that it can be replaced. A
/// pipe can be read only once, so later calls return the same content.
///
/// # Errors
///
/// When the file cannot be read.
pub fn read_input(path: &Path) -> io::Result<Vec<u8>> {
    let metadata = fs::metadata(path)?;
    if metadata.is_file() {
        return fs::read(path);
    }
    // The lock is held while reading, because two readers would each get a part.
    let mut pipes = PIPES.lock();
    let key = (metadata.dev(), metadata.ino());
    let content = pipes.get(&key).cloned().map_or_else(|| fs::read(path), Ok)?;
    pipes.insert(key, content.clone());
    Ok(content)
}

/// Like [`read_input`], for text.
///
/// # Errors
///
/// When the file cannot be read, or is not UTF-8.
pub fn read_input_to_string(path: &Path) -> io::Result<String> {
    io::read_to_string(&read_input(path)?[..])
}
