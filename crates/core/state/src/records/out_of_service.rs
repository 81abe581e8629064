//! The out-of-service state. In a mixed cluster, an etcdd member enters this state when its data no
//! longer matches that of the etcd members.
//!
//! Such a member applies only changes to the membership and to member attributes. It still stores
//! the log, votes and trims its log like any other member, so the cluster keeps its quorum. Its
//! keys, leases and users are wrong, and must not be served to any client or peer. A snapshot from
//! the leader returns it to service.
//!
//! The reason is appended to the `open` record, which holds the [etcd version of the mixed
//! cluster](crate::Published::mixed_version). Releases up to 0.1.2 then cannot parse that record,
//! so they refuse the data instead of serving it.

use alloc::format;
use alloc::string::String;
use alloc::sync::Arc;
use core::fmt;

use backend::{Fault, View};
use mvcc::Overlay;
use units::Index;

use crate::level::Version;
use crate::tables::{CLUSTER, MIXED_VERSION, damaged};

/// Why a member is out of service.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct OutOfService {
    /// The index of the entry at which the member detected the problem.
    pub index: Index,
    /// A description of the problem.
    pub why: String,
}

impl OutOfService {
    /// Stores this reason, together with `version`, the etcd version of the mixed cluster.
    pub(crate) fn write(&self, tables: &mut Overlay, version: Version) {
        tables.put(
            CLUSTER,
            MIXED_VERSION,
            format!("{version} {} {}", self.index, self.why).into_bytes(),
        );
    }
}

impl fmt::Display for OutOfService {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "since entry {}, {}", self.index, self.why)
    }
}

/// Reads the `open` record. Returns the etcd version if the cluster is mixed, and the reason if the
/// member is out of service.
pub(crate) fn read_mixed_record(
    view: &dyn View,
) -> Result<(Option<Version>, Option<Arc<OutOfService>>), Fault> {
    let Some(record) = view.get(CLUSTER, MIXED_VERSION)? else { return Ok((None, None)) };
    let parse = || {
        let mut fields = str::from_utf8(&record).ok()?.splitn(3, ' ');
        let version = Some(fields.next()?.parse().ok()?);
        let Some(index) = fields.next() else { return Some((version, None)) };
        let index = Index(index.parse().ok()?);
        let why = fields.next()?.into();
        Some((version, Some(Arc::new(OutOfService { index, why }))))
    };
    parse().ok_or_else(|| damaged(CLUSTER, "the open version cannot be read"))
}
