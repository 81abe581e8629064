//! Examines the health of a cluster of etcdd or etcd.
//!
//! ```text
//!   Access ─► survey ─► Survey ─┐ twice
//!     └─► hashes, sizes, traffic, certificates ─► Evidence ─► rules ─► Report
//! ```
//!
//! [`survey()`] is cheap enough to be repeated every few seconds. [`examine()`] gathers all
//! evidence, and then decides without further requests. Both use only the public API and the pages
//! of members, and propose nothing to the raft log, except for the client's own login.
//!
//! A check that lacks its evidence is listed as [`Unchecked`], and is no [`Finding`].

mod access;
mod evidence;
mod examine;
mod keyspace;
mod member_states;
mod metrics;
mod options;
mod report;
mod rules;
mod schedule;
mod timelines;

pub use self::access::Access;
pub use self::examine::examine;
pub use self::member_states::{
    Alarm, Implementation, Member, MemberId, MemberState, MemberStatus, Quorum, Survey, survey,
};
pub use self::metrics::{Counters, Histogram};
pub use self::options::{Backups, DoctorOptions, ThresholdError, Thresholds};
pub use self::report::{Check, Finding, Report, Severity, Unchecked};
pub use self::schedule::BackupSchedule;
pub use crate::query_error::in_words;
