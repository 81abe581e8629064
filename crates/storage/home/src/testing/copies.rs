//! Simulates a process crash, by restoring a copy of a directory that was taken while it was in
//! use.

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};

/// Copies a directory, calls `shut_down` to close the engine or log that uses it, and then restores
/// the copy. This discards everything that was written during the shutdown.
pub fn crash(directory: &Path, shut_down: impl FnOnce()) {
    // Background threads may still be writing, so read the files until two passes agree.
    let files = loop {
        if let (Ok(first), Ok(second)) = (files(directory), files(directory))
            && first == second
        {
            break first;
        }
    };
    shut_down();
    fs::remove_dir_all(directory).expect("the test directory is accessible");
    fs::create_dir(directory).expect("the test directory is accessible");
    for (path, content) in files {
        match content {
            None => fs::create_dir_all(&path).expect("the test directory is accessible"),
            Some(content) => write(&path, &content).expect("the copy is written"),
        }
    }
}

/// Returns all files and directories under a directory, sorted by path, with the content of each
/// file. Fails if one of them is deleted concurrently.
fn files(directory: &Path) -> io::Result<Vec<(PathBuf, Option<Vec<u8>>)>> {
    let mut entries = Vec::new();
    for entry in fs::read_dir(directory)? {
        let path = entry?.path();
        if path.is_dir() {
            entries.extend(files(&path)?);
            entries.push((path, None));
        } else {
            let content = fs::read(&path)?;
            entries.push((path, Some(content)));
        }
    }
    entries.sort();
    Ok(entries)
}

/// Writes a file, and leaves its trailing zeros sparse.
fn write(path: &Path, content: &[u8]) -> io::Result<()> {
    let data_len = content.iter().rposition(|byte| *byte != 0).map_or(0, |last| last + 1);
    fs::write(path, &content[..data_len])?;
    File::options().write(true).open(path)?.set_len(content.len() as u64)
}
