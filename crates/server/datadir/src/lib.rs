//! Opens, converts, saves and restores the data directory of a member.
//!
//! The storage engine and the Raft log are pluggable components. [`Parts`] lists the available
//! ones, and flags choose one of each.
//!
//! ```text
//!   features ──► Parts::compiled_in ─┐
//!   custom parts ──► offer ──────────┴─► Parts ── choose ──► ChosenStores ──► DataDir::inspect
//!                                          └────────────────────────────────► Conversion
//! ```
//!
//! Both the server and `etcdutl` open data directories through this crate, so `etcdutl` depends on
//! no other server crate.
//!
//! # Invariants
//!
//! - A directory is opened only with the components that wrote it. The file `member/parts` records
//!   their names.
//! - [`DataDir::inspect`] does not modify the directory.
//! - All of a member's data is in its data directory and its log directory. etcd refuses to start
//!   on them.
//! - A conversion modifies no source file until it has verified that the new files contain the same
//!   data. No server opens the new files before that.
//!
//! # Out of scope
//!
//! This crate does not parse command-line flags, and does not contact running members. Its only
//! network connection is to a journal (see below), during a restore.
//!
//! # Where to start
//!
//! [`Parts`], then [`DataDir`] and [`Conversion`]. The [`etcd`] module reads and writes snapshot
//! files and etcd's data directories. A member that uses a [journal](Journals) has no Raft log on
//! disk and stores only a [`JournalMemberData`].

mod clean_stop;
mod convert;
mod directory;
mod error;
pub mod etcd;
mod journal_member_data;
mod last_index;
mod log;
mod machine;
mod ownership;
mod parts;
mod progress;
mod recovery_files;
mod repair;
mod source;
mod state_copy;
mod target;
mod times_file;

pub use convert::{Conversion, Converted};
pub use directory::{
    DataDir, DataDirLock, DataLocation, StoreNames, raise_descriptors_max, salvage_hint,
    shell_quote,
};
pub use error::{Error, Unavailable};
pub use journal_member_data::JournalMemberData;
pub use last_index::last_index;
pub use ownership::restore_ownership;
pub use parts::{
    Choices, ChosenStores, EnginePart, JournalConnector, JournalLocation, JournalPart, Journals,
    LogPart, LogSite, PartKind, Parts, random_id,
};
pub use progress::{Progress, Step, throttled};
pub use recovery_files::RecoveryFiles;
pub use state_copy::StateCopy;
pub use times_file::TimesFile;
