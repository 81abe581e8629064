//! Finds the log in a directory that also has segments of another state.
//!
//! `cp -a` and `rsync` keep the files at their target that the source lacks. So a copy over an
//! earlier or a later state has several chains of segments. Each segment of a chain begins with the
//! checksum with which the previous one ends.
//!
//! | the newest chain | an older chain | the log is |
//! |---|---|---|
//! | is a whole log that fits the engine | | the newest; a trim has made the others obsolete |
//! | is another whole log, or has a trim that the engine has not reached | fits | the older one |
//! | is incomplete, and the engine was stopped cleanly | fits | the older one |
//! | is incomplete | fits | unknown: it may have lost records, so it is refused |

use home::EngineProgress;
use raftlog::Fault;
use units::Index;

use crate::checked::CheckedLog;
use crate::directory::Directory;
use crate::record::{Frame, Stop};
use crate::replay::{Item, Replay};
use crate::segment::Name;

/// Segments that continue each other.
struct Chain {
    names: Vec<Name>,
    /// The checksum at its end; `None` if its last segment is damaged or torn.
    checksum: Option<u32>,
    /// The index of its newest marker.
    trimmed: Index,
}

/// The log among these segments; `None` if leftovers do not explain why they are no single log.
pub(crate) fn find_log(
    directory: &Directory,
    names: &[Name],
    engine: Option<EngineProgress>,
) -> Result<Option<CheckedLog>, Fault> {
    let mut chains = chains(directory, names)?;
    chains.sort_by_key(|chain| chain.names.last().copied());
    let Some((newest, older)) = chains.split_last() else { return Ok(None) };
    let newest_log = read(directory, newest)?;
    let Some(engine) = engine.filter(|it| !newest_log.as_ref().is_some_and(|log| log.fits(*it)))
    else {
        return Ok(newest_log);
    };
    for chain in older.iter().rev() {
        let Some(log) = read(directory, chain)?.filter(|log| log.fits(engine)) else { continue };
        // A log is trimmed only up to an entry that its engine holds durably.
        let is_of_other_engine = chains.iter().any(|other| other.trimmed.0 > engine.applied);
        if newest_log.is_some() || is_of_other_engine || engine.has_stopped_cleanly {
            return Ok(Some(log));
        }
        return Err(ambiguous(directory, names, chain));
    }
    Ok(newest_log)
}

fn chains(directory: &Directory, names: &[Name]) -> Result<Vec<Chain>, Fault> {
    let mut chains = Vec::<Chain>::new();
    for &name in names {
        let (segment, mut replay) = (directory.open(name)?, Replay::default());
        let image = segment.image()?;
        let is_whole = replay.segment(&segment, &image).is_ok_and(|end| end.stop == Stop::End);
        let first = Frame::parse(&image, 0).ok().map(|frame| frame.checksum);
        let precedes = |chain: &Chain| {
            chain
                .names
                .last()
                .is_some_and(|last| last.sequence.checked_add(1) == Some(name.sequence))
                && first.is_some()
                && chain.checksum == first
        };
        let at = chains.iter().position(precedes).unwrap_or_else(|| {
            chains.push(Chain { names: Vec::new(), checksum: None, trimmed: Index(0) });
            chains.len() - 1
        });
        let chain = &mut chains[at];
        chain.names.push(name);
        chain.checksum = is_whole.then_some(replay.checksum);
        for item in &replay.items {
            if let Item::Marker(marker) = item {
                chain.trimmed = chain.trimmed.max(marker.position.index);
            }
        }
    }
    Ok(chains)
}

/// `None` if the chain is no whole log.
fn read(directory: &Directory, chain: &Chain) -> Result<Option<CheckedLog>, Fault> {
    match CheckedLog::read(directory, &chain.names) {
        Err(Fault::Corrupt { .. }) => Ok(None),
        read => read.map(Some),
    }
}

fn ambiguous(directory: &Directory, names: &[Name], fitting: &Chain) -> Fault {
    let last = *fitting.names.last().expect("a chain has a segment");
    let later = names.iter().filter(|name| name.sequence >= last.sequence && **name != last);
    let later = Vec::from_iter(later.map(Name::to_string)).join(", ");
    Fault::Corrupt {
        file: directory.path().join(last.to_string()).display().to_string(),
        offset: 0,
        what: format!(
            "it is not continued by {later}; if you have copied an older data directory over this \
             one, those files are left over, so move them away; otherwise the log has lost \
             records, so replace this member with a new one if it has peers"
        ),
    }
}
