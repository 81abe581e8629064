//! Data directories: the engines and raft logs that write them, and conversions between these.
//!
//! ```text
//!   features ──► Parts::compiled_in ─┐
//!   custom parts ──► offer ──────────┴─► Parts ── choose ──► Chosen ──► DataDir::look
//!                                          └──────────────────────────► Conversion
//! ```
//!
//! Members and `etcdutl` open data directories through this crate. `etcdutl` needs no other crate
//! of the server.
//!
//! # Invariants
//!
//! - Only the parts that wrote a directory open it. A note in the directory contains their names.
//! - [`DataDir::inspect`] changes nothing in a directory.
//! - All data of a member is in its data directory and the directory of its log. etcd refuses them.
//! - A conversion changes no file of its source until it has checked that the new files contain the
//!   same data. Servers open the new files only after that.
//!
//! # What it does not know
//!
//! Flags and running members. It connects only to a journal, for a restore.
//!
//! # Where to start
//!
//! [`Parts`], then [`DataDir`] and [`Conversion`]. [`etcd`] reads and writes snapshot files and
//! the data directories of etcd. A member with a [journal](Journals) keeps only a [`JournalMemberData`].

mod clean_stop;
mod convert;
mod copy;
mod directory;
mod error;
pub mod etcd;
mod local_copy;
mod log;
mod machine;
mod ownership;
mod parts;
mod progress;
mod recovery_files;
mod repair;
mod source;
mod target;
mod times_file;

pub use convert::{Conversion, Converted};
pub use copy::StateCopy;
pub use directory::{
    DataDir, DataLocation, StoreNames, raise_descriptors_max, salvage_hint, shell_word,
};
pub use error::{Error, Unavailable};
pub use local_copy::JournalMemberData;
pub use ownership::restore_ownership;
pub use parts::{
    Choices, ChosenStores, EnginePart, JournalConnector, JournalLocation, JournalPart, Journals,
    LogPart, LogSite, PartKind, Parts, random_id,
};
pub use progress::{Progress, Step, throttled};
pub use recovery_files::RecoveryFiles;
pub use times_file::TimesFile;

// A released name, which programs may still use.
#[cfg_attr(not(semver_check), doc(hidden))]
pub use self::PartKind as Kind;
