//! Reads files named by flags, which may be pipes as well as regular files.

use std::collections::BTreeMap;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::{fs, io};

use parking_lot::Mutex;

/// Caches the content of each pipe that was read, by device and inode. The cache stays small,
/// because the paths come only from flags.
static PIPES: Mutex<BTreeMap<(u64, u64), Vec<u8>>> = Mutex::new(BTreeMap::new());

/// Reads a file named by a flag. A regular file is reread on every call, so that it can be replaced
/// at runtime. A pipe can be read only once, so later calls return the cached content.
///
/// # Errors
///
/// Fails if the file cannot be read.
pub fn read_input(path: &Path) -> io::Result<Vec<u8>> {
    let metadata = fs::metadata(path)?;
    if metadata.is_file() {
        return fs::read(path);
    }
    // Hold the lock while reading, because two concurrent readers would each get only some of the
    // bytes.
    let mut pipes = PIPES.lock();
    let key = (metadata.dev(), metadata.ino());
    let content = pipes.get(&key).cloned().map_or_else(|| fs::read(path), Ok)?;
    pipes.insert(key, content.clone());
    Ok(content)
}

/// Like [`read_input`], but decodes the text: as UTF-8, unless a byte order mark says otherwise.
///
/// # Errors
///
/// Fails if the file cannot be read or decoded.
pub fn read_input_to_string(path: &Path) -> io::Result<String> {
    match encoding_rs::UTF_8.decode(&read_input(path)?) {
        (text, _, false) => Ok(text.into_owned()),
        (_, encoding, true) => {
            let message = format!("the file does not contain valid {}", encoding.name());
            Err(io::Error::new(io::ErrorKind::InvalidData, message))
        }
    }
}
