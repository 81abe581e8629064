//! The measurements, and the result of one.

use crate::outcome::Outcome;
use crate::targets::table::Figure;

/// A measurement on PostgreSQL that can be chosen by name.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum JournalRow {
    /// Pages of 500 among 100,000 keys.
    Pages,
    /// Linearizable gets of 1,000 clients.
    Gets,
    /// Puts and updates of a single client.
    Put,
    /// Kubernetes' update transaction, of 1,000 clients.
    Updates,
    /// The delay from a put to its event on another member.
    Events,
    /// The database's work for the same load on 1 to 9 members.
    Members,
    /// The database's work for 100 idle clusters.
    Idle,
    /// The database's size and the latency during a long run of updates with compactions.
    Long,
}

impl JournalRow {
    /// All rows, in the order in which they run. Reads come first, because writes leave history in
    /// kine's table.
    pub const ALL: [Self; 8] = [
        Self::Pages,
        Self::Gets,
        Self::Put,
        Self::Updates,
        Self::Events,
        Self::Members,
        Self::Idle,
        Self::Long,
    ];

    /// The name on the command line and in the table.
    pub fn name(self) -> &'static str {
        match self {
            Self::Pages => "pages",
            Self::Gets => "gets",
            Self::Put => "put",
            Self::Updates => "updates",
            Self::Events => "events",
            Self::Members => "members",
            Self::Idle => "idle",
            Self::Long => "long",
        }
    }

    /// Whether kine is measured too.
    pub(super) fn is_compared(self) -> bool {
        self.shares_store() || self == Self::Events
    }

    /// Whether the row uses the store with 100,000 keys and one server.
    pub(super) fn shares_store(self) -> bool {
        matches!(self, Self::Pages | Self::Gets | Self::Put | Self::Updates)
    }
}

/// What a row has found for one server.
#[derive(Debug, Default)]
pub(super) struct RowResult {
    pub(super) figures: Vec<Figure>,
    /// Markdown that follows the table.
    pub(super) details: String,
    pub(super) failed: u64,
    /// The reason of the last failed request.
    pub(super) failure: Option<String>,
}

impl RowResult {
    /// Adds the failed requests of a load.
    pub(super) fn count_failures(&mut self, outcome: &Outcome) {
        self.failed += outcome.failed;
        self.failure = outcome.failure.clone().or(self.failure.take());
    }
}
