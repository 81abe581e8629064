//! Tools that inspect and copy keys: the logic of `etcdctl du`, `tree`, `top`, `diff`, `export`,
//! `import`, `history` and `rollback`.
//!
//! A [`RevisionView`] reads keys at one revision, and is the input of [`usage()`], [`Diff`] and
//! [`Export`]. [`import()`] writes exported keys back, and a [`TrafficMonitor`] reports the
//! members' traffic. [`KeyHistory`] lists past changes, and [`rollback`] reverts them.

mod cursor;
mod diff;
mod encryption_keys;
mod error;
mod export;
#[cfg(feature = "fuzzing")]
pub mod fuzzing;
mod history;
mod import;
mod json;
mod kubernetes;
mod lines;
pub mod rollback;
mod top;
mod usage;

pub use self::cursor::{KeyScope, RevisionView};
pub use self::diff::{Diff, DiffOptions, KeyDiff};
pub use self::encryption_keys::EncryptionKeys;
pub use self::error::{ImportError, KeyReadError, LineError, LineProblem, TopError};
pub use self::export::Export;
pub use self::history::{HistoryError, HistoryItem, KeyHistory};
pub use self::import::{CheckedInput, ImportOptions, ImportStats, import};
pub use self::json::{Cell, as_text, escape, json_line};
pub use self::kubernetes::describe_object;
pub use self::lines::{ExportRecord, LEASE_TTL_MAX_S};
pub use self::top::{RankBy, TopOptions, TrafficMonitor, TrafficReport};
pub use self::usage::{
    Accuracy, DEPTH_MAX, UsageEntry, UsageEntryKind, UsageOptions, UsageSize, usage,
};
