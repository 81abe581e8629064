//! The `export` command, which writes the keys at one revision as JSON lines.

use std::io::Write;
use std::path::Path;

use backup::PendingFile;
use tools::inspect::Export;

use super::{int_flag, open_view, prefix, read_failure};
use crate::call::CommandCall;
use crate::commands::times::{self, TimeFlag};
use crate::failure::{CliFailure, write_stdout};
use crate::flags::{Flag, FlagType};
use crate::print::OutputFormat;

pub(crate) static FLAGS: [Flag; 3] = [
    Flag::new("output", FlagType::String, "file to write when complete; - means standard output")
        .short('o')
        .default("-"),
    Flag::new("rev", FlagType::Int, "revision to export; 0 means the current one"),
    times::TIME,
];

/// The amount of output to buffer before a write. It matches the size of a pipe buffer.
const BUFFER_BYTES: usize = 64 << 10;

pub(crate) fn export(call: &CommandCall) -> Result<(), CliFailure> {
    let prefix = prefix(call, "export")?;
    let revision = int_flag(call, "rev", 0..=i64::MAX)?;
    if !matches!(call.settings()?.format, OutputFormat::Simple | OutputFormat::Json) {
        return Err(CliFailure::bad_feature("export writes only JSON lines"));
    }
    let target = Path::new(call.flags.string("output"));
    let file = (target != Path::new("-")).then(|| PendingFile::for_target(target)).transpose()?;
    let write = |lines: &str| match file.as_ref() {
        Some(mut file) => Ok(file.write_all(lines.as_bytes())?),
        None => write_stdout(lines.as_bytes()),
    };
    let view = open_view(call, &prefix, revision, TimeFlag::read(call, "")?)?;
    let mut records = Export::new(&view, &prefix);
    let mut lines = String::new();
    let mut key_count = 0_u64;
    call.block_on(async {
        while let Some(record) = records.next().await.map_err(read_failure)? {
            lines += &record.to_line();
            key_count += 1;
            if lines.len() >= BUFFER_BYTES {
                write(&lines)?;
                lines.clear();
            }
        }
        write(&lines)
    })??;
    if let Some(file) = file {
        file.replace(target)?;
    }
    eprintln!("Exported revision {}, keys: {key_count}", view.revision());
    Ok(())
}
