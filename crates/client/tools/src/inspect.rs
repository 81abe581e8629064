//! Inspects and copies keys.
//!
//! A [`View`] reads keys at one revision. [`usage()`], [`Diff`] and [`Export`] read views.
//! [`import()`] writes what an export has read, and a [`Monitor`] reports the traffic of members.
//! [`History`] lists past changes, and [`rollback`] reverts them.

mod cursor;
mod diff;
mod encryption_keys;
mod error;
mod export;
mod history;
mod import;
mod json;
mod kubernetes;
mod lines;
pub mod rollback;
mod top;
mod usage;

pub use self::cursor::{KeyScope, View};
pub use self::diff::{Change, Diff, DiffOptions};
pub use self::encryption_keys::EncryptionKeys;
pub use self::error::{ImportError, LineError, LineProblem, ReadError, TopError};
pub use self::export::Export;
pub use self::history::{History, HistoryError, HistoryItem};
pub use self::import::{CheckedInput, ImportOptions, Imported, import};
pub use self::json::{Cell, as_text, escape, json};
pub use self::kubernetes::describe;
pub use self::lines::{LEASE_TTL_MAX_S, Record};
pub use self::top::{Measure, Monitor, Period, TopOptions};
pub use self::usage::{Accuracy, Content, DEPTH_MAX, Entry, Size, UsageOptions, usage};
