//! Appends without a search among the old versions of the head's row.
//!
//! While another client keeps a snapshot open, as `pg_dump` does, the server keeps each version of
//! the row, and the index leads to all of them. The row then moves to a new page every few dozen
//! writes. So the leader remembers where it has written the row, and names that place.
//!
//! The primary key stays, although its check reads all versions whenever the row changes its page.
//! Dropping it would need a lock that `pg_dump` blocks, and a schema that earlier releases refuse.

use journal::Fault;
use tokio_postgres::Row;

use crate::rows::column;

/// Does what `etcdd_append` does, to the row at the page `$8` and the slot `$9`. If these are null,
/// it searches the row. It is no function of the schema, because earlier releases refuse tables of
/// a later version.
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

/// No page has room for this many versions of the row. So if the row stays in its page for this
/// many appends, the server is removing old versions. The function is then the faster way, because
/// the server keeps its plan.
const STABLE_PAGE_APPENDS: u64 = 256;

/// While the row stays in its page, one in this many appends checks that.
const RECHECK_INTERVAL: u64 = 64;

/// Where this connection has last seen the row.
#[derive(Default)]
pub(crate) struct HeadRowLocation {
    page: Option<i64>,
    slot: Option<i64>,
    /// The appends since the row has come to that page.
    appends: u64,
}

impl HeadRowLocation {
    /// Counts an append. Returns whether it must use [`APPEND_BY_CTID`].
    pub(crate) fn begin_append(&mut self) -> bool {
        self.appends += 1;
        self.appends <= STABLE_PAGE_APPENDS || self.appends.is_multiple_of(RECHECK_INTERVAL)
    }

    /// The page and the slot, if the last append has shown them.
    pub(crate) fn ctid(&self) -> Option<[Option<i64>; 2]> {
        (self.page.is_some() && self.appends <= STABLE_PAGE_APPENDS)
            .then_some([self.page, self.slot])
    }

    /// Notes the result of [`APPEND_BY_CTID`].
    pub(crate) fn update(&mut self, row: &Row) -> Result<(), Fault> {
        let page = column(row, "page")?;
        if page != self.page {
            self.appends = 0;
        }
        (self.page, self.slot) = (page, column(row, "slot")?);
        Ok(())
    }
}
