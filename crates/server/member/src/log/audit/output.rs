//! Writes audit records to one output. After a failed write, a file is truncated to its last
//! complete line, so that `jq` can still parse it.

use std::fs::{File, Metadata, OpenOptions};
use std::io;
use std::os::unix::fs::{FileExt, FileTypeExt, MetadataExt, OpenOptionsExt};
use std::path::Path;

use config::{LogLevel, LogOutput, Rotation};

use crate::log::LogSink;
use crate::log::error::LogOutputError;

/// The approximate size of one write. Files are rotated only between writes.
const CHUNK_BYTES: usize = 64 << 10;

pub(super) struct AuditOutput {
    target: LogOutput,
    rotation: Option<Rotation>,
    sink: Option<LogSink>,
    /// Whether the output may end with a partial line.
    has_partial_line: bool,
}

impl AuditOutput {
    /// Opens an output. Opening a named pipe blocks until it has a reader, so a pipe is opened by
    /// the first write instead.
    pub(super) fn open(
        target: &LogOutput,
        rotation: Option<&Rotation>,
    ) -> Result<Self, LogOutputError> {
        let mut output = Self {
            target: target.clone(),
            rotation: rotation.cloned(),
            sink: None,
            has_partial_line: false,
        };
        if let LogOutput::File(path) = &mut output.target
            && let Ok(metadata) = path.metadata()
        {
            // Only regular files can be rotated.
            output.rotation.take_if(|_| !metadata.is_file());
            if metadata.file_type().is_fifo() {
                return Ok(output);
            }
            if metadata.is_file() {
                // Resolve symlinks, so that rotation renames the file rather than a link to it.
                *path = path
                    .canonicalize()
                    .map_err(|error| LogOutputError::Unresolvable { path: path.clone(), error })?;
                output.has_partial_line = ends_mid_line(path, metadata.len());
            }
        }
        output.sink = Some(output.reopen()?);
        Ok(output)
    }

    /// Writes the lines, and advances the slice past those that were written.
    pub(super) fn write(&mut self, lines: &mut &[u8]) -> io::Result<()> {
        // The systemd journal takes one line per message.
        let chunk_bytes = if self.target == LogOutput::Journal { 0 } else { CHUNK_BYTES };
        while !lines.is_empty() {
            let line_end = lines.iter().skip(chunk_bytes).position(|byte| *byte == b'\n');
            let (chunk, rest) =
                lines.split_at(line_end.map_or(lines.len(), |at| chunk_bytes + at + 1));
            self.write_chunk(chunk)?;
            *lines = rest;
        }
        Ok(())
    }

    fn write_chunk(&mut self, chunk: &[u8]) -> io::Result<()> {
        let output = match self.sink.take().filter(|output| !self.is_unlinked(output)) {
            Some(output) => output,
            None => self.reopen().map_err(io::Error::other)?,
        };
        let output = self.sink.insert(output);
        if self.has_partial_line {
            output.write(LogLevel::Info, "audit/", b"\n")?;
        }
        let before = regular_file(output).map(|(_, metadata)| metadata);
        let written = output.write(LogLevel::Info, "audit/", chunk);
        // After a failed write, truncate the file to its previous length. If it was rotated in
        // between, the new file contains only the failed chunk.
        let roll_back = |((file, after), before): ((&File, Metadata), Metadata)| {
            let length =
                if after.ino() == before.ino() { before.len().min(after.len()) } else { 0 };
            file.set_len(length).is_ok()
        };
        self.has_partial_line =
            written.is_err() && !regular_file(output).zip(before).is_some_and(roll_back);
        written
    }

    /// Returns whether the open file was deleted or renamed, as logrotate does.
    fn is_unlinked(&self, output: &LogSink) -> bool {
        let (LogOutput::File(path), Some((_, open_metadata))) =
            (&self.target, regular_file(output))
        else {
            return false;
        };
        !path.metadata().is_ok_and(|path_metadata| path_metadata.ino() == open_metadata.ino())
    }

    fn reopen(&self) -> Result<LogSink, LogOutputError> {
        LogSink::open(&self.target, self.rotation.as_ref(), OpenOptions::new().mode(0o600))
    }
}

fn regular_file(output: &LogSink) -> Option<(&File, Metadata)> {
    let file = match output {
        LogSink::File(file) => file,
        LogSink::Rotated(rotated) => rotated.file(),
        LogSink::Journal(_) | LogSink::Stderr | LogSink::Stdout => return None,
    };
    Some((file, file.metadata().ok().filter(Metadata::is_file)?))
}

/// Returns whether the file ends with a partial line. Returns true for an unreadable file, because
/// an extra empty line is harmless.
fn ends_mid_line(path: &Path, length: u64) -> bool {
    let mut last = [0];
    length > 0
        && (File::open(path).and_then(|file| file.read_exact_at(&mut last, length - 1)).is_err()
            || last != *b"\n")
}
