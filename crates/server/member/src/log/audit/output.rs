//! One output of the audit log. A file always ends with a whole line, so that `jq` can read it.

use std::fs::{File, Metadata, OpenOptions};
use std::io;
use std::os::unix::fs::{FileExt, FileTypeExt, MetadataExt, OpenOptionsExt};
use std::path::Path;

use config::{LogLevel, LogOutput, Rotation};

use crate::log::LogSink;
use crate::log::error::LogOutputError;

/// The size of a write. Files are rotated only between writes.
const CHUNK_BYTES: usize = 64 << 10;

pub(super) struct AuditOutput {
    target: LogOutput,
    rotation: Option<Rotation>,
    opened: Option<LogSink>,
    /// Whether the output may end with half a line.
    is_torn: bool,
}

impl AuditOutput {
    /// Opens an output. A named pipe waits for its reader, so it is opened by the first write.
    pub(super) fn open(
        target: &LogOutput,
        rotation: Option<&Rotation>,
    ) -> Result<Self, LogOutputError> {
        let mut output = Self {
            target: target.clone(),
            rotation: rotation.cloned(),
            opened: None,
            is_torn: false,
        };
        if let LogOutput::File(path) = &mut output.target
            && let Ok(metadata) = path.metadata()
        {
            output.rotation.take_if(|_| !metadata.is_file());
            if metadata.file_type().is_fifo() {
                return Ok(output);
            }
            if metadata.is_file() {
                // Rotation must rename the file, and not a link to it.
                *path = path
                    .canonicalize()
                    .map_err(|error| LogOutputError::Unresolvable { path: path.clone(), error })?;
                output.is_torn = ends_mid_line(path, metadata.len());
            }
        }
        output.opened = Some(output.reopen()?);
        Ok(output)
    }

    /// Writes lines from the start of the slice, and removes them from it.
    pub(super) fn write(&mut self, lines: &mut &[u8]) -> io::Result<()> {
        // The journal takes one line in each message.
        let bytes = if self.target == LogOutput::Journal { 0 } else { CHUNK_BYTES };
        while !lines.is_empty() {
            let line_end = lines.iter().skip(bytes).position(|byte| *byte == b'\n');
            let (chunk, rest) = lines.split_at(line_end.map_or(lines.len(), |at| bytes + at + 1));
            self.write_chunk(chunk)?;
            *lines = rest;
        }
        Ok(())
    }

    fn write_chunk(&mut self, chunk: &[u8]) -> io::Result<()> {
        let output = match self.opened.take().filter(|output| !self.is_unlinked(output)) {
            Some(output) => output,
            None => self.reopen().map_err(io::Error::other)?,
        };
        let output = self.opened.insert(output);
        if self.is_torn {
            output.write(LogLevel::Info, "audit/", b"\n")?;
        }
        let before = regular_file(output).map(|(_, metadata)| metadata);
        let written = output.write(LogLevel::Info, "audit/", chunk);
        let roll_back = |((file, after), before): ((&File, Metadata), Metadata)| {
            let length =
                if after.ino() == before.ino() { before.len().min(after.len()) } else { 0 };
            file.set_len(length).is_ok()
        };
        self.is_torn = written.is_err() && !regular_file(output).zip(before).is_some_and(roll_back);
        written
    }

    /// Whether the file was deleted or renamed, as logrotate does.
    fn is_unlinked(&self, output: &LogSink) -> bool {
        let (LogOutput::File(path), Some((_, opened))) = (&self.target, regular_file(output))
        else {
            return false;
        };
        !path.metadata().is_ok_and(|at_path| at_path.ino() == opened.ino())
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

/// A file that cannot be read counts too, because an empty line is harmless.
fn ends_mid_line(path: &Path, length: u64) -> bool {
    let mut last = [0];
    length > 0
        && (File::open(path).and_then(|file| file.read_exact_at(&mut last, length - 1)).is_err()
            || last != *b"\n")
}
