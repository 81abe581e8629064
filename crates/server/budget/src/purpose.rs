//! What memory is used for, and the error when there is none.

/// What the memory of a grant is used for.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum Purpose {
    /// A request that is arriving or being served.
    #[default]
    Request,
    /// An answer that is being made, or that the client has not received.
    Answer,
    /// The records of a sorted range.
    Sorting,
    /// The ranges and previous values of a transaction.
    Transaction,
    /// The JSON and the forms of the front ends for HTTP.
    Gateway,
    /// Changes on their way to watchers.
    Watch,
    /// A watcher and its keys.
    Watcher,
    /// An open view of the engine.
    View,
    /// The buffers and streams of a connection.
    Connection,
    /// Leases and their deadlines.
    Lease,
}

/// The budget has no room for a grant.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "etcdserver: not enough memory: {bytes} bytes are needed (purpose: {}), and --memory-limit is \
     {limit} bytes; request less at once, retry later, or raise the limit",
    .purpose.name()
)]
#[non_exhaustive]
pub struct Exhausted {
    /// What the memory was needed for.
    pub purpose: Purpose,
    /// The size of the grant.
    pub bytes: usize,
    /// The member's limit, in bytes.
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

    /// The name in messages and metrics.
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
