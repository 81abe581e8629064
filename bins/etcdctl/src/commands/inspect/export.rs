//! `export`: writes the keys of one revision as JSON lines.

use std::collections::HashMap;
use std::io::Write;
use std::path::Path;

use backup::PendingFile;

use super::cursor::View;
use super::lines::{Lease, Record};
use super::{number, prefix};
use crate::call::Call;
use crate::failure::{Failure, write_out};
use crate::flags::{Flag, FlagType};
use crate::print::Format;

pub(crate) static FLAGS: [Flag; 2] = [
    Flag::new("output", FlagType::String, "file to write when complete; - means standard output")
        .short('o')
        .default("-"),
    Flag::new("rev", FlagType::Int, "revision to export; 0 means the current one"),
];

/// Leases whose TTL is remembered. They take a few megabytes.
const LEASES_MAX: usize = 100_000;
/// Lines are written when they reach the size of a pipe's buffer.
const BUFFER_BYTES: usize = 64 << 10;

pub(crate) fn export(call: &Call) -> Result<(), Failure> {
    let (prefix, revision) = (prefix(call, "export")?, number(call, "rev", 0..=i64::MAX)?);
    if !matches!(call.settings()?.format, Format::Simple | Format::Json) {
        return Err(Failure::feature("export writes only JSON lines"));
    }
    let target = Path::new(call.flags.string("output"));
    let file = (target != Path::new("-")).then(|| PendingFile::beside(target)).transpose()?;
    let write = |lines: &str| match file.as_ref() {
        Some(mut file) => Ok(file.write_all(lines.as_bytes())?),
        None => write_out(lines.as_bytes()),
    };
    let view = View::open(call, call.client()?, &prefix, revision)?;
    let (mut cursor, mut ttls) = (view.cursor(&prefix), HashMap::new());
    let (mut lines, mut keys) = (String::new(), 0_u64);
    while let Some(found) = cursor.next()? {
        let lease = (found.lease != 0).then(|| lease(&view, &mut ttls, found.lease)).transpose()?;
        lines += &Record { key: found.key, value: found.value, lease }.to_line();
        keys += 1;
        if lines.len() >= BUFFER_BYTES {
            write(&lines)?;
            lines.clear();
        }
    }
    write(&lines)?;
    if let Some(file) = file {
        file.replace(target)?;
    }
    eprintln!("Exported revision {}, keys: {keys}", view.revision);
    Ok(())
}

fn lease(view: &View<'_>, ttls: &mut HashMap<i64, i64>, id: i64) -> Result<Lease, Failure> {
    if let Some(&ttl_s) = ttls.get(&id) {
        return Ok(Lease { id, ttl_s });
    }
    if ttls.len() == LEASES_MAX {
        ttls.clear();
    }
    let ttl_s = view.call.answer(view.client.time_to_live(id))?.granted_ttl;
    ttls.insert(id, ttl_s);
    Ok(Lease { id, ttl_s })
}
