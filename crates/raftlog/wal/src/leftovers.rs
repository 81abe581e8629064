//! Finds the log in a WAL directory that also contains leftover segments from an older or newer
//! copy of it.
//!
//! `cp -a` and `rsync` keep files in the destination that the source lacks. So copying a data
//! directory over an older or newer version of itself leaves several chains of segments. Within a
//! chain, each segment starts with the checksum at which the previous one ends.
//!
//! The log is always a complete chain, so no segment that continues it is ever left out. The chain
//! is chosen as follows:
//!
//! 1. A clean shutdown stores a list of the log's files with the storage engine. If the engine has
//!    such a list, the log is the chain that contains the last listed file, provided that the
//!    engine can resume from that chain.
//! 2. Otherwise the log is the newest chain. But if the engine could resume from an older chain,
//!    opening fails because the case is ambiguous: the older chain may be a restored copy, or the
//!    log may have lost the records that linked the two chains.

use home::EngineProgress;
use raftlog::Fault;

use crate::directory::WalDirectory;
use crate::record::{ParseStop, WalFrame};
use crate::replay::WalReplay;
use crate::segment::SegmentName;
use crate::validation::ValidatedLog;

/// Segments with consecutive sequence numbers and linked checksums.
struct SegmentChain {
    names: Vec<SegmentName>,
    /// The checksum at the end of the chain, or `None` if its last segment is corrupt or torn.
    checksum: Option<u32>,
}

/// Returns the chain among `names` that is the log. Returns `None` if the chosen chain is not a
/// valid log, which means that the directory is corrupt rather than just mixed with another copy.
pub(crate) fn find_log(
    directory: &WalDirectory,
    names: &[SegmentName],
    engine: Option<&EngineProgress>,
) -> Result<Option<ValidatedLog>, Fault> {
    let mut chains = chains(directory, names)?;
    if let Some(engine) = engine
        && let Some(last) = names.iter().rfind(|name| engine.log_files.contains(&name.to_string()))
        && let Some(chain) = chains.iter().find(|chain| chain.names.contains(last))
        && let Some(log) =
            read_chain(directory, &chain.names)?.filter(|log| log.is_resumable_by(engine))
    {
        return Ok(Some(log));
    }
    chains.sort_by_key(|chain| chain.names.last().copied());
    let Some((newest, older)) = chains.split_last() else { return Ok(None) };
    let log = read_chain(directory, &newest.names)?;
    // A crash right after a snapshot is installed leaves the previous log behind. That case is not
    // ambiguous.
    let is_fresh_snapshot =
        |engine| log.as_ref().is_some_and(|it| it.ends_at_marker() && it.is_resumable_by(engine));
    let Some(engine) = engine.filter(|engine| !is_fresh_snapshot(engine)) else { return Ok(log) };
    for chain in older {
        if read_chain(directory, &chain.names)?.is_some_and(|other| other.is_resumable_by(engine)) {
            return Err(ambiguity_fault(directory, names, &chain.names));
        }
    }
    Ok(log)
}

/// Groups the segments into chains.
fn chains(directory: &WalDirectory, names: &[SegmentName]) -> Result<Vec<SegmentChain>, Fault> {
    let mut chains = Vec::<SegmentChain>::new();
    for &name in names {
        let segment = directory.open(name)?;
        let mut replay = WalReplay::default();
        let image = segment.read_all()?;
        let is_intact =
            replay.read_segment(&segment, &image).is_ok_and(|end| end.stop == ParseStop::End);
        let first_checksum = WalFrame::parse(&image, 0).ok().map(|frame| frame.checksum);
        let precedes = |chain: &SegmentChain| {
            chain
                .names
                .last()
                .is_some_and(|last| last.sequence.checked_add(1) == Some(name.sequence))
                && first_checksum.is_some()
                && chain.checksum == first_checksum
        };
        let at = chains.iter().position(precedes).unwrap_or_else(|| {
            chains.push(SegmentChain { names: Vec::new(), checksum: None });
            chains.len() - 1
        });
        let chain = &mut chains[at];
        chain.names.push(name);
        chain.checksum = is_intact.then_some(replay.checksum);
    }
    Ok(chains)
}

/// Reads the segments as one log. Returns `None` if they are corrupt or incomplete.
fn read_chain(
    directory: &WalDirectory,
    names: &[SegmentName],
) -> Result<Option<ValidatedLog>, Fault> {
    match ValidatedLog::read(directory, names) {
        Err(Fault::Corrupt { .. }) => Ok(None),
        result => result.map(Some),
    }
}

/// Returns the fault for a directory in which the chain `older` could also be the log.
fn ambiguity_fault(
    directory: &WalDirectory,
    names: &[SegmentName],
    older: &[SegmentName],
) -> Fault {
    let last = older.last().expect("a chain has a segment");
    let later = names.iter().filter(|name| *name > last).map(SegmentName::to_string);
    Fault::Corrupt {
        file: directory.path().join(last.to_string()).display().to_string(),
        offset: 0,
        what: format!(
            "it is not continued by {}; if you have copied a data directory over this one, move \
             away the files in {} that the copy does not have; otherwise the log has lost records, \
             so replace this member with a new one if it has peers",
            Vec::from_iter(later).join(", "),
            directory.path().display()
        ),
    }
}
