//! Builds and parses the names of backups and of their files.
//!
//! Every file name starts with a backup's *stem*, which is `backup-NUMBER-ID`:
//!
//! | name | content |
//! |---|---|
//! | `STEM.chain/` | the directory of the chain that this full backup starts |
//! | `STEM.chain/STEM.open` | empty; exists while the chain may be extended |
//! | `STEM.chain/STEM.snapshot`, `.changes` | the data of a full or an incremental backup |
//! | `STEM.chain/STEM-PARENT-INDEX.json` | the manifest; `-m` follows if it has further parents |
//! | `STEM.retired`, `STEM.released` | empty; the [state](TipState) of a tip |
//!
//! `flat.rs` has the names of the old format.

use std::fmt;
use std::ops::Range;
use std::str::FromStr;

use go::NumberBase;
use recovery::ledger::TARGET_BITS;
use recovery::tree::{BackupNode, TipState};

/// The start of every file name.
pub(crate) const PREFIX: &str = "backup-";

/// The IDs of the backups that no ledger has. Lower ones are the numbers of flat backups, and
/// committed identities are higher.
pub(crate) const UNCOMMITTED_IDS: Range<u64> = 1 << 40..!TARGET_BITS;

/// Names a backup: by its number, as in `12`, or uniquely, as in `12-5c1e9a40d2b7f386`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct BackupName {
    pub(crate) number: u64,
    pub(crate) id: Option<u64>,
}

/// A file in a target, with what its name says.
#[derive(Clone, Debug)]
pub(crate) struct TargetFile {
    /// The path, relative to the target.
    pub(crate) path: String,
    /// The size, if the listing has it.
    pub(crate) bytes: Option<u64>,
    /// The number and the ID of the backup that the file belongs to.
    pub(crate) number: u64,
    pub(crate) id: u64,
    pub(crate) role: FileRole,
}

/// What a [`TargetFile`] is to its backup.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum FileRole {
    /// The manifest. `parent` is 0 if the backup has none.
    Manifest {
        parent: u64,
        index: u64,
        has_further_parents: bool,
    },
    Snapshot,
    Changes,
    ChainDirectory,
    OpenMarker,
    TipMarker(TipState),
    /// A marker that a flat backup does not continue the one before it.
    Hold,
    /// A file that an interrupted save of an earlier release has left.
    Unused,
}

impl FromStr for BackupName {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let name = match text.split_once('-') {
            Some((number, id)) => (number.parse().ok().zip(parse_id(id)))
                .map(|(number, id)| Self { number, id: Some(id) }),
            None => go::parse_uint(text, NumberBase::FromPrefix).ok().map(Self::from),
        };
        name.filter(|name| name.number > 0)
            .ok_or("must be positive, or a name such as 12-5c1e9a40d2b7f386")
    }
}

impl From<u64> for BackupName {
    fn from(number: u64) -> Self {
        Self { number, id: None }
    }
}

impl fmt::Display for BackupName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.number.fmt(f)?;
        self.id.map_or(Ok(()), |id| write!(f, "-{id:016x}"))
    }
}

impl BackupName {
    pub(crate) fn of(node: &BackupNode) -> Self {
        Self { number: node.number, id: Some(node.id) }
    }

    pub(crate) fn matches(self, node: &BackupNode) -> bool {
        self.number == node.number && self.id.is_none_or(|id| id == node.id)
    }
}

impl TargetFile {
    /// Parses a path. Returns `None` for a file that is not part of a backup.
    pub(crate) fn parse(path: &str, bytes: Option<u64>) -> Option<Self> {
        let (directory, name) = path.rsplit_once('/').unwrap_or(("", path));
        let (number, rest) = split_number(name)?;
        let (fields, extension) = rest.strip_prefix('-')?.split_once('.')?;
        let mut fields = fields.split('-');
        let id = parse_id(fields.next()?)?;
        let role = match (directory, &Vec::from_iter(fields)[..], extension) {
            ("", [], "chain") => FileRole::ChainDirectory,
            ("", [], "retired") => FileRole::TipMarker(TipState::Retired),
            ("", [], "released") => FileRole::TipMarker(TipState::Released),
            ("", ..) => return None,
            (_, [], "open") => FileRole::OpenMarker,
            (_, [], "snapshot") => FileRole::Snapshot,
            (_, [], "changes") => FileRole::Changes,
            (_, [parent, index, flag @ ..], "json") if matches!(flag, [] | ["m"]) => {
                FileRole::Manifest {
                    parent: parse_id(parent)?,
                    index: index.parse().ok()?,
                    has_further_parents: !flag.is_empty(),
                }
            }
            _ => return None,
        };
        Some(Self { path: path.to_owned(), bytes, number, id, role })
    }

    /// Returns the directory of the file's chain, or an empty string for a file at the top level.
    pub(crate) fn directory(&self) -> &str {
        self.path.rsplit_once('/').map_or("", |(directory, _)| directory)
    }

    pub(crate) fn is_manifest(&self) -> bool {
        matches!(self.role, FileRole::Manifest { .. })
    }

    pub(crate) fn is_data(&self) -> bool {
        matches!(self.role, FileRole::Snapshot | FileRole::Changes)
    }
}

/// Returns whether a cluster has committed this ID to its ledger.
pub(crate) fn is_committed(id: u64) -> bool {
    id >= UNCOMMITTED_IDS.end
}

/// Returns the directory of the chain that starts with `full`.
pub(crate) fn chain_directory(full: &BackupNode) -> String {
    format!("{}.chain", stem(full))
}

/// Returns the path of the file that marks the chain in `directory` as open.
pub(crate) fn open_marker_path(directory: &str) -> String {
    format!("{directory}/{}.open", directory.trim_end_matches(".chain"))
}

pub(crate) fn data_path(directory: &str, node: &BackupNode) -> String {
    format!("{directory}/{}.{}", stem(node), if node.is_full() { "snapshot" } else { "changes" })
}

/// Returns the path of a manifest. `parent` is the ancestor that the backup continues, or 0.
pub(crate) fn manifest_path(directory: &str, node: &BackupNode, parent: u64) -> String {
    let flag = if node.parents.iter().any(|other| *other != parent) { "-m" } else { "" };
    format!("{directory}/{}-{parent:016x}-{}{flag}.json", stem(node), node.index)
}

pub(crate) fn tip_marker_path(tip: &BackupNode, state: TipState) -> String {
    format!("{}.{}", stem(tip), state.name())
}

/// Splits a name that starts with `backup-NUMBER` into the number and the rest.
pub(crate) fn split_number(name: &str) -> Option<(u64, &str)> {
    let (digits, rest) = name.strip_prefix(PREFIX)?.split_at_checked(10)?;
    Some((go::parse_uint(digits, NumberBase::Ten).ok()?, rest))
}

fn stem(node: &BackupNode) -> String {
    format!("{PREFIX}{:010}-{:016x}", node.number, node.id)
}

fn parse_id(text: &str) -> Option<u64> {
    let mut bytes = [0; 8];
    let length = base16ct::mixed::decode(text, &mut bytes).ok()?.len();
    (length == bytes.len()).then_some(u64::from_be_bytes(bytes))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_is_a_positive_number_with_an_optional_id() {
        for text in ["12", "12-5c1e9a40d2b7f386"] {
            assert_eq!(text.parse().map(|it: BackupName| it.to_string()).as_deref(), Ok(text));
        }
        for text in ["", "0", "-1", "12-", "12-5c1e", "12-5c1e9a40d2b7f386-1", "newest"] {
            assert!(text.parse::<BackupName>().is_err(), "{text}");
        }
    }

    #[test]
    fn a_manifests_name_has_its_place_in_the_tree() {
        let node = BackupNode { id: 7, number: 3, index: 90, chain: 7, parents: vec![5, 6] };
        let path = manifest_path(&chain_directory(&node), &node, 5);
        let file = TargetFile::parse(&path, None).expect("the name is valid");
        let role = FileRole::Manifest { parent: 5, index: 90, has_further_parents: true };
        assert_eq!((file.number, file.id, file.role), (3, 7, role));
        for foreign in [format!("{path}.bak"), path.replace("-m.", "-copy.")] {
            assert!(TargetFile::parse(&foreign, None).is_none(), "{foreign}");
        }
    }
}
