//! The *flat* format of releases up to 0.1.5, in which all backups share one directory and one
//! sequence of numbers. A cluster saves its backups in this format until `upgrade finish`.
//!
//! | name | content |
//! |---|---|
//! | `backup-NUMBER.json` | the manifest |
//! | `backup-NUMBER-RANDOM.snapshot`, `.changes` | the data of one attempt to save this number |
//! | `backup-NUMBER.hold` | this backup does not continue the one before it |
//!
//! In the tree, the ID of a flat backup is its number, and each hold starts a branch.

use recovery::tree::BackupNode;

use crate::names::{FileRole, PREFIX, TargetFile, UNCOMMITTED_IDS, split_number};

/// The file that ends the flat format in a target. Earlier releases take it for the newest
/// manifest, and fail instead of restoring the last flat backup.
pub(crate) const END_MARKER: &str = "backup-9999999999.json";

pub(crate) fn is_flat(id: u64) -> bool {
    id < UNCOMMITTED_IDS.start
}

pub(crate) fn manifest_path(number: u64) -> String {
    format!("{PREFIX}{number:010}.json")
}

pub(crate) fn hold_path(number: u64) -> String {
    format!("{PREFIX}{number:010}.hold")
}

pub(crate) fn new_snapshot_path(number: u64) -> String {
    format!("{PREFIX}{number:010}-{:08x}.snapshot", fastrand::u32(..))
}

/// Parses the name of a file. Returns `None` if it is not part of a flat backup.
pub(crate) fn parse(name: &str, bytes: Option<u64>) -> Option<TargetFile> {
    let (number, rest) = split_number(name).filter(|_| name != END_MARKER)?;
    let (attempt, extension) = rest.split_once('.')?;
    let is_random = |text: &str| text.len() == 8 && text.bytes().all(|it| it.is_ascii_hexdigit());
    let role = match (attempt, extension) {
        ("", "json") => FileRole::Manifest { parent: 0, index: 0, has_further_parents: false },
        ("", "hold") => FileRole::Hold,
        _ if !attempt.strip_prefix('-').is_some_and(is_random) => return None,
        (_, "snapshot") => FileRole::Snapshot,
        (_, "changes") => FileRole::Changes,
        (_, "claim") => FileRole::Unused,
        _ => return None,
    };
    Some(TargetFile { path: name.to_owned(), bytes, number, id: number, role })
}

/// Links flat backups by their numbers. `backups` has the files of each number, in ascending order.
pub(crate) fn link<'a>(backups: impl Iterator<Item = &'a [TargetFile]>) -> Vec<BackupNode> {
    let mut nodes = Vec::new();
    let mut previous = None::<(u64, u64)>;
    for files in backups {
        let has = |role| files.iter().any(|file| file.role == role);
        previous.take_if(|_| has(FileRole::Hold));
        let Some(&TargetFile { id, number, .. }) = files.iter().find(|it| it.is_manifest()) else {
            continue;
        };
        // An interrupted attempt can leave a file of the other kind. A full backup that is taken
        // for an incremental one only keeps the earlier chain for longer.
        let is_full = has(FileRole::Snapshot) && !has(FileRole::Changes);
        let chain = previous.filter(|_| !is_full).map_or(id, |(_, chain)| chain);
        let parents = Vec::from_iter(previous.map(|(parent, _)| parent));
        nodes.push(BackupNode { id, number, index: 0, chain, parents });
        previous = Some((id, chain));
    }
    nodes
}
