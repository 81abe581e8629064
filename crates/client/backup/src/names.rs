//! Builds and parses the file names in a backup store.
//!
//! | name | content |
//! |---|---|
//! | `backup-NUMBER.json` | the manifest, which describes the backup |
//! | `backup-NUMBER.hold` | a marker that keeps earlier backups from being pruned |
//! | `backup-NUMBER-RANDOM.snapshot`, `.changes` | the data of a full or an incremental backup |
//! | `backup-NUMBER-RANDOM.claim` | a marker that a writer is about to commit this number |
//!
//! `RANDOM` distinguishes concurrent attempts to save the same backup number.

use crate::manifest::{BackupKind, Manifest};

pub(crate) fn manifest_name(number: u64) -> String {
    format!("backup-{number:010}.json")
}

pub(crate) fn hold_name(number: u64) -> String {
    format!("backup-{number:010}.hold")
}

pub(crate) fn new_data_name(number: u64, kind: BackupKind) -> String {
    let extension = if kind == BackupKind::Changes { "changes" } else { "snapshot" };
    format!("backup-{number:010}-{:08x}.{extension}", fastrand::u32(..))
}

pub(crate) fn claim_name(backup: &Manifest) -> String {
    let stem = backup.file.split('.').next().unwrap_or_default();
    format!("{stem}.claim")
}

pub(crate) fn data_file_number(name: &str) -> Option<u64> {
    let (number, extension) = split_attempt_name(name)?;
    matches!(extension, ".changes" | ".snapshot").then_some(number)
}

/// Splits a name of the form `backup-NUMBER-RANDOM.EXTENSION` into its number and extension.
pub(crate) fn split_attempt_name(name: &str) -> Option<(u64, &str)> {
    let (number, rest) = split_number(name)?;
    let (random, extension) = rest.strip_prefix('-')?.split_at_checked(8)?;
    let is_random = random.bytes().all(|digit| digit.is_ascii_hexdigit());
    is_random.then_some((number, extension))
}

/// Splits a name that starts with `backup-NUMBER` into the number and the rest.
pub(crate) fn split_number(name: &str) -> Option<(u64, &str)> {
    let (digits, rest) = name.strip_prefix("backup-")?.split_at_checked(10)?;
    Some((go::parse_uint(digits, go::NumberBase::Ten).ok()?, rest))
}
