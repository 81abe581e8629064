//! The state of a member of an open cluster that does not have the data that etcd has.
//!
//! Such a member applies only changes of members and of their names. So it stores the log, votes
//! and trims its log like any other member, and the cluster keeps its quorum. Its keys, leases and
//! users are wrong, and no client or peer may get them. A snapshot of the leader ends this state.
//!
//! The reason is stored in the record of the open version. Releases up to 0.1.2 cannot parse that
//! record then, and refuse the data instead of serving it.

use alloc::format;
use alloc::string::String;
use alloc::sync::Arc;
use core::fmt;

use backend::{Fault, View};
use mvcc::Overlay;
use units::Index;

use crate::level::Version;
use crate::tables::{CLUSTER, OPEN, damaged};

/// Why a member is out of service.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct OutOfService {
    /// The entry at which the member has noticed it.
    pub index: Index,
    /// What it has noticed.
    pub why: String,
}

impl OutOfService {
    /// Marks a state that is open for this version of etcd.
    pub(crate) fn write(&self, tables: &mut Overlay, version: Version) {
        tables.put(CLUSTER, OPEN, format!("{version} {} {}", self.index, self.why).into_bytes());
    }
}

impl fmt::Display for OutOfService {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "since entry {}, {}", self.index, self.why)
    }
}

/// Reads the open version of a state, and why it is out of service.
pub(crate) fn read_open_record(
    view: &dyn View,
) -> Result<(Option<Version>, Option<Arc<OutOfService>>), Fault> {
    let Some(record) = view.get(CLUSTER, OPEN)? else { return Ok((None, None)) };
    let parse = || {
        let mut fields = str::from_utf8(&record).ok()?.splitn(3, ' ');
        let version = Some(fields.next()?.parse().ok()?);
        let Some(index) = fields.next() else { return Some((version, None)) };
        let (index, why) = (Index(index.parse().ok()?), fields.next()?.into());
        Some((version, Some(Arc::new(OutOfService { index, why }))))
    };
    parse().ok_or_else(|| damaged(CLUSTER, "the open version cannot be read"))
}
