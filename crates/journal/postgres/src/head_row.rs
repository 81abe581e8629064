//! Keeps appends to the journal fast while the server retains old versions of the head row. That is
//! the per-cluster metadata row, which every append updates.
//!
//! While another client holds a snapshot open, as `pg_dump` does, the server keeps every version of
//! the row, and an index lookup visits all of them. The versions also fill the row's page, so the
//! row moves to a new page every few dozen writes. To avoid the index lookup, the leader caches the
//! row's physical location (its `ctid`), and addresses the row directly.
//!
//! The table keeps its primary key, although the uniqueness check reads all versions whenever the
//! row moves to another page. Dropping the key would need a lock that `pg_dump` blocks. It would
//! also need a new schema version, which earlier releases reject.

use journal::Fault;
use tokio_postgres::Row;

use crate::rows::column;

/// A statement that does the same as the SQL function `etcdd_append`, for the row at page `$8` and
/// slot `$9`. If those are null, it looks the row up by name. It is not a function itself, because
/// adding one needs a new schema version, which earlier releases reject.
pub(crate) const APPEND_BY_CTID: &str = "WITH head AS (
        UPDATE etcdd_heads
        SET beat = beat + 1, last_index = $7, commit_index = greatest(commit_index, $6),
            appended_bytes = appended_bytes + coalesce(length($10), 0)
        WHERE (SELECT true FROM etcdd_begin_write())
            AND ($8 IS NULL OR ctid = ('(' || $8::text || ',' || $9::text || ')')::tid)
            AND name = $1 AND cluster_id = $2 AND term = $3 AND leader = $4 AND last_index = $5
        RETURNING *, ctid::text::point AS place
    ), batch AS (
        INSERT INTO etcdd_batches
        SELECT $1, $7, $5 + 1, $3, appended_bytes - length($10), $10 FROM head WHERE $10 IS NOT NULL
    )
    SELECT *, place[0]::bigint AS page, place[1]::bigint AS slot FROM head";

/// The number of appends after which the row's page counts as stable. No page can hold this many
/// versions of the row, so the server must be pruning old versions. `etcdd_append` is then faster,
/// because the server caches its plan.
const STABLE_PAGE_APPENDS: u64 = 256;

/// While the page is stable, one in this many appends uses [`APPEND_BY_CTID`] to check whether the
/// row has moved.
const RECHECK_INTERVAL: u64 = 64;

/// The page and slot (`ctid`) at which this connection last saw the head row.
#[derive(Default)]
pub(crate) struct HeadRowLocation {
    page: Option<i64>,
    slot: Option<i64>,
    /// The number of appends since the row moved to that page.
    appends_since_move: u64,
}

impl HeadRowLocation {
    /// Counts an append. Returns whether it must use [`APPEND_BY_CTID`].
    pub(crate) fn begin_append(&mut self) -> bool {
        self.appends_since_move += 1;
        self.appends_since_move <= STABLE_PAGE_APPENDS
            || self.appends_since_move.is_multiple_of(RECHECK_INTERVAL)
    }

    /// Returns the page and the slot, if the previous append reported them.
    pub(crate) fn ctid(&self) -> Option<[Option<i64>; 2]> {
        (self.page.is_some() && self.appends_since_move <= STABLE_PAGE_APPENDS)
            .then_some([self.page, self.slot])
    }

    /// Records the location that [`APPEND_BY_CTID`] returned.
    pub(crate) fn update(&mut self, row: &Row) -> Result<(), Fault> {
        let page = column(row, "page")?;
        if page != self.page {
            self.appends_since_move = 0;
        }
        self.slot = column(row, "slot")?;
        self.page = page;
        Ok(())
    }
}
