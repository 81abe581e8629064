//! The purposes by which memory use is reported, and the error for an exhausted budget.

/// The purpose of a grant.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum Purpose {
    /// A request that is being received or served.
    #[default]
    Request,
    /// A response that is being built, or that the client has not received yet.
    Answer,
    /// The records of a sorted range.
    Sorting,
    /// The ranges and previous values of a transaction.
    Transaction,
    /// JSON and form data in the HTTP front ends.
    Gateway,
    /// Watch events that have not been delivered yet.
    Watch,
    /// A watcher and its keys.
    Watcher,
    /// An open read view of the storage engine.
    View,
    /// The buffers and streams of a connection.
    Connection,
    /// Leases and their deadlines.
    Lease,
}

/// The error for a grant that does not fit into the budget.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "etcdserver: not enough memory: {bytes} bytes are needed (purpose: {}), and --memory-limit is \
     {limit} bytes; request less at once, retry later, or raise the limit",
    .purpose.name()
)]
#[non_exhaustive]
pub struct Exhausted {
    /// The purpose of the requested grant.
    pub purpose: Purpose,
    /// The size of the requested grant, in bytes.
    pub bytes: usize,
    /// The member's memory limit, in bytes.
    pub limit: u64,
}

impl Purpose {
    /// All purposes.
    pub const ALL: &[Self] = &[
        Self::Request,
        Self::Answer,
        Self::Sorting,
        Self::Transaction,
        Self::Gateway,
        Self::Watch,
        Self::Watcher,
        Self::View,
        Self::Connection,
        Self::Lease,
    ];

    /// Returns the name used in error messages and metrics.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Request => "request",
            Self::Answer => "answer",
            Self::Sorting => "sorting",
            Self::Transaction => "transaction",
            Self::Gateway => "gateway",
            Self::Watch => "watch",
            Self::Watcher => "watcher",
            Self::View => "view",
            Self::Connection => "connection",
            Self::Lease => "lease",
        }
    }
}
