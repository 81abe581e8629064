//! Opens a WAL: finds its segments, repairs a torn write at its end, and removes obsolete files.
//!
//! The caller may pass the storage engine's *progress*: its last applied entry, and the log's file
//! names at the last clean shutdown. This identifies the log if the directory also contains
//! segments from another copy of it.

use std::sync::Arc;

use home::EngineProgress;
use raftlog::{Fault, Opened};

use crate::directory::{NO_WAIT, WalDirectory};
use crate::leftovers;
use crate::segment::SegmentName;
use crate::validation::ValidatedLog;
use crate::wal::Wal;

/// Opens a log. Locks, reads and checks every segment, and changes files only after all checks
/// succeed.
pub(crate) fn open(
    directory: WalDirectory,
    segment_bytes: u64,
    engine: Option<&EngineProgress>,
) -> Result<Opened, Fault> {
    let names = directory.segment_names()?;
    if names.is_empty() {
        return Err(directory.foreign_fault("it contains no segments"));
    }
    let log = select_log(&directory, &names, engine)?;
    let mut other_segments = names;
    // Collect the segments that are not part of the log. If the storage engine cannot resume from
    // the log, the caller rejects it. Those segments may then still be needed, so none of them is
    // removed or renamed.
    let matches_engine = engine.is_none_or(|engine| log.is_resumable_by(engine));
    other_segments
        .retain(|name| matches_engine && !log.segments.iter().any(|segment| segment.name == *name));
    let ValidatedLog { mut segments, record_ends: ends, tail, replay, mut contents, marker } = log;
    let (stale, newer) =
        other_segments.split_at(other_segments.partition_point(|it| *it < segments[0].name));
    let last = segments.last_mut().expect("there is at least one segment");

    let repaired = tail.is_torn.then(|| tail.repair(&directory, last)).transpose()?;
    last.allocate(segment_bytes)?;
    tail.make_durable(last)?;
    remove_obsolete_files(&directory, stale)?;
    let repairs =
        Vec::from_iter(repaired.into_iter().chain(rename_newer_segments(&directory, newer)?));
    directory.sync()?;
    directory.sync_parent()?;

    for (segment, end) in segments.into_iter().zip(ends) {
        contents.push_segment(Arc::new(segment), end as u64);
    }
    let mut wal = Wal::from_replay(directory, segment_bytes, replay, contents, marker);
    wal.remove_trimmed()?;
    Ok(wal.into_opened((!repairs.is_empty()).then(|| repairs.join("; "))))
}

/// Finds and reads the log. It normally consists of the segments after the last gap in the sequence
/// numbers, but the directory may contain unrelated segments if another version of it was copied
/// over it (see `leftovers.rs`).
fn select_log(
    directory: &WalDirectory,
    names: &[SegmentName],
    engine: Option<&EngineProgress>,
) -> Result<ValidatedLog, Fault> {
    let newest = &names[after_last_gap(names)..];
    match ValidatedLog::read(directory, newest) {
        Ok(log) if newest.len() == names.len() || engine.is_none() => Ok(log),
        Ok(log) => {
            // Release the file locks, because `find_log` opens and locks the segments again.
            drop(log);
            let chain_log = leftovers::find_log(directory, names, engine)?;
            chain_log.map_or_else(|| ValidatedLog::read(directory, newest), Ok)
        }
        Err(corruption @ Fault::Corrupt { .. }) if names.len() > 1 => {
            leftovers::find_log(directory, names, engine)?.ok_or(corruption)
        }
        Err(fault) => Err(fault),
    }
}

/// Renames leftover segments that are newer than the log, instead of removing them, because they
/// may hold the only copy of some writes. Returns a message for the operator.
fn rename_newer_segments(
    directory: &WalDirectory,
    newer: &[SegmentName],
) -> Result<Option<String>, Fault> {
    for name in newer {
        directory.rename(&name.to_string(), format_args!("{name}.leftover"), NO_WAIT)?;
    }
    let names = Vec::from_iter(newer.iter().map(SegmentName::to_string)).join(", ");
    let explanation =
        "belong to another state of this directory, and now have the suffix .leftover";
    Ok((!newer.is_empty()).then(|| format!("{names} {explanation}")))
}

/// Returns the position in `names` of the first segment after the last gap in the sequence numbers.
/// An install or a trim made the earlier segments obsolete, and a crash undid their removal.
fn after_last_gap(names: &[SegmentName]) -> usize {
    let gap = |pair: &[SegmentName]| pair[0].sequence.checked_add(1) != Some(pair[1].sequence);
    names.windows(2).rposition(gap).map_or(0, |nth| nth + 1)
}

/// Removes the segments that precede the log, and all temporary files.
fn remove_obsolete_files(directory: &WalDirectory, stale: &[SegmentName]) -> Result<(), Fault> {
    if !stale.is_empty() {
        // The previous process may have exited before the directory entry of the segment that
        // replaces the stale ones was durable.
        directory.sync()?;
    }
    for name in stale {
        directory.remove(&name.to_string())?;
    }
    for name in directory.file_names()?.unwrap_or_default() {
        // Release 0.1.2 can leave a directory with the name `.tmp`.
        if name.ends_with(".tmp") && name != ".tmp" {
            directory.remove(&name)?;
        }
    }
    Ok(())
}
