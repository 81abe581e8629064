//! Implements [`Journal`], a cluster's log in an external database, on PostgreSQL. Each call runs
//! one of the SQL functions in `schema/1.sql`, except for the appends that the `head_row` module
//! optimizes.

use std::fmt;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use journal::{
    Batch, Checkpoint, CheckpointId, Error, Fault, FaultKind, Fence, Head, Journal, Page,
};
use tokio::runtime::{self, Runtime};
use tokio_postgres::Row;
use tokio_postgres::types::Type;
use units::{ClusterId, Index, NodeId, Term};

use crate::connect::PostgresHosts;
use crate::head_row::{APPEND_BY_CTID, HeadRowLocation};
use crate::rows::{self, to_bigint};
use crate::session::{Parameter, PostgresSession};

/// The size limit of one read, regardless of `bytes_max`. The result is a single row, which must
/// arrive within the statement timeout.
const PAGE_BYTES_MAX: usize = 32 << 20;

// Each statement takes the cluster name, then its integer parameters, and then its binary data.
const CREATE: &str = "SELECT * FROM etcdd_create($1, $2, $3, $4, $5, $6, $7)";
const ACQUIRE: &str = "SELECT * FROM etcdd_acquire($1, $2, $3, $4, $5, $6, $7, $8, $9)";
const APPEND: &str = "SELECT * FROM etcdd_append($1, $2, $3, $4, $5, $6, $7, $8)";
const READ: &str = "SELECT (head).*, reign_terms, reign_leaders, reign_firsts, batch_terms, \
    batch_firsts, batches FROM etcdd_read($1, $2, $3, $4)";
const PUT_PIECE: &str = "SELECT FROM etcdd_put_piece($1, $2, $3, $4, $5)";
const READ_PIECE: &str = "SELECT * FROM etcdd_piece($1, $2, $3)";
const PUT_CHECKPOINT: &str =
    "SELECT * FROM etcdd_put_checkpoint($1, $2, $3, $4, $5, $6, $7, $8, $9)";
const TRIM: &str = "SELECT * FROM etcdd_trim($1, $2, $3, $4)";
const DELETE_OBSOLETE_ROWS: &str =
    "SELECT FROM etcdd_sweep($1, $2, $3, $4) AS deleted WHERE deleted";
const VACUUM: &str = "VACUUM etcdd_pieces, etcdd_batches";
const LOCK_WAITERS: &str = "SELECT FROM pg_locks WHERE NOT granted \
    AND relation IN ('etcdd_pieces'::regclass, 'etcdd_batches'::regclass) \
    AND database = (SELECT oid FROM pg_database WHERE datname = current_database())";
const OLDEST_SNAPSHOT_AGE: &str = "SELECT coalesce(max(age(backend_xmin)), 0)::bigint AS held \
    FROM pg_stat_activity WHERE datname = current_database()";

/// Calls that take longer than this are logged. It equals the default election timeout.
const SLOW_CALL_THRESHOLD: Duration = Duration::from_secs(1);

/// The minimum interval between two warnings about slow calls.
const SLOW_CALL_LOG_INTERVAL: Duration = Duration::from_secs(30);

/// A connection to one cluster's journal in PostgreSQL. Its calls block, so async code must not
/// make them.
pub struct PostgresJournal {
    hosts: Arc<PostgresHosts>,
    /// The open session, and the index of its host in the URL.
    session: Option<(PostgresSession, usize)>,
    runtime: Option<Runtime>,
    head_row: HeadRowLocation,
    /// When a slow call was last logged.
    slow_call_logged_at: Option<Instant>,
}

/// The arguments of a SQL function that follow the cluster name.
#[derive(Default)]
struct QueryArguments<'a> {
    numbers: Vec<Option<i64>>,
    data: Vec<Option<&'a [u8]>>,
}

impl PostgresJournal {
    pub(crate) fn new(hosts: Arc<PostgresHosts>) -> Self {
        Self {
            hosts,
            session: None,
            runtime: None,
            head_row: HeadRowLocation::default(),
            slow_call_logged_at: None,
        }
    }

    /// Runs a call on the session, connecting first if necessary. If the call fails, the session is
    /// dropped, and the next connection tries another host first.
    fn run<T>(
        &mut self,
        call: impl AsyncFnOnce(&mut PostgresSession) -> Result<T, Fault>,
    ) -> Result<T, Fault> {
        let runtime = self.runtime.take().map_or_else(new_runtime, Ok)?;
        let runtime = self.runtime.insert(runtime);
        let (mut session, host_index) = match self.session.take() {
            Some(open) => open,
            None => runtime.block_on(self.hosts.connect())?,
        };
        let started = Instant::now();
        let result = runtime.block_on(call(&mut session));
        if result.is_ok() {
            let took = started.elapsed();
            if took > SLOW_CALL_THRESHOLD
                && self
                    .slow_call_logged_at
                    .is_none_or(|logged_at| logged_at.elapsed() > SLOW_CALL_LOG_INTERVAL)
            {
                let journal = self.hosts.url();
                tracing::warn!(%journal, ?took, "the journal's database answers slowly");
                self.slow_call_logged_at = Some(Instant::now());
            }
            self.session = Some((session, host_index));
        } else {
            self.hosts.avoid(host_index);
        }
        result
    }

    /// Returns whether the database has the journal's tables. Only a write creates them.
    fn has_tables(&mut self) -> Result<bool, Fault> {
        if self.session.is_none() {
            let runtime = self.runtime.take().map_or_else(new_runtime, Ok)?;
            self.session =
                self.runtime.insert(runtime).block_on(self.hosts.connect_if_initialized())?;
        }
        Ok(self.session.is_some())
    }

    /// Runs a statement that returns at most one row.
    fn query(&mut self, sql: &str, arguments: &QueryArguments<'_>) -> Result<Option<Row>, Fault> {
        let hosts = Arc::clone(&self.hosts);
        let mut parameters: Vec<Parameter<'_>> =
            Vec::with_capacity(1 + arguments.numbers.len() + arguments.data.len());
        parameters.push((&hosts.settings.cluster, Type::TEXT));
        for number in &arguments.numbers {
            parameters.push((number, Type::INT8));
        }
        for data in &arguments.data {
            parameters.push((data, Type::BYTEA));
        }
        let mut rows = self.run(async |session: &mut PostgresSession| {
            session.query(sql, &parameters).await?.without_warning()
        })?;
        Ok(rows.pop())
    }

    fn write(&mut self, sql: &str, arguments: &QueryArguments<'_>) -> Result<Head, Error> {
        Ok(rows::decode_head(&self.write_row(sql, arguments)?)?)
    }

    /// Runs a conditional write, and returns the updated head row. If the statement returns no row,
    /// its condition has failed.
    fn write_row(&mut self, sql: &str, arguments: &QueryArguments<'_>) -> Result<Row, Error> {
        let row = self.query(sql, arguments)?.ok_or(Error::Fenced)?;
        // Prefer this host for new connections, because a completed write proves that it is the
        // primary. A former primary never completes a write. But it would reject every checkpoint
        // as fenced, and that is not a fault, so it would not make the client switch hosts.
        if let Some((_, host_index)) = &self.session {
            self.hosts.prefer(*host_index);
        }
        Ok(row)
    }

    /// Runs `VACUUM`, to make the space of deleted rows reusable. Autovacuum would run only after
    /// several more checkpoints. It is still the fallback if this call fails, for example because
    /// the role does not own the tables.
    fn vacuum(&mut self) {
        let vacuumed = self.run(async |session: &mut PostgresSession| {
            // A VACUUM keeps waiting for its lock after its client has disconnected. One waiting
            // VACUUM is enough, and more would exhaust the server's connections.
            if !session.query(LOCK_WAITERS, &[]).await?.value.is_empty() {
                return Ok(());
            }
            session.execute_script(VACUUM).await?.without_warning()
        });
        if let Err(fault) = vacuumed {
            tracing::warn!(error = %fault.detail, "the journal's VACUUM has not completed");
        }
    }
}

impl Journal for PostgresJournal {
    fn head(&mut self) -> Result<Option<Head>, Fault> {
        Ok(self.read(Index(0), Term(u64::MAX), 0)?.map(|page| page.head))
    }

    fn create(&mut self, cluster: ClusterId, from: Option<Checkpoint>) -> Result<Head, Error> {
        let arguments = QueryArguments::default().with_id(cluster.0).with_checkpoint(from)?;
        self.write(CREATE, &arguments)
    }

    fn acquire(&mut self, seen: &Head, term: Term, leader: NodeId) -> Result<Head, Error> {
        let mut arguments =
            QueryArguments::default().with_id(seen.cluster.0).with_bigints(&[seen.term.0])?;
        arguments.numbers.push(seen.leader.map(|leader| leader.0.cast_signed()));
        let arguments =
            arguments.with_bigints(&[seen.beat, seen.last.0, term.0])?.with_id(leader.0);
        let data = Batch::opening(term, seen.last).encode(term);
        self.write(ACQUIRE, &arguments.with_data(data.as_deref()))
    }

    fn append(&mut self, fence: Fence, batch: &Batch) -> Result<Head, Error> {
        let data = batch.encode(fence.term);
        let indexes = [batch.after.0, batch.commit.0, batch.last().0];
        let arguments =
            QueryArguments::from_fence(fence)?.with_bigints(&indexes)?.with_data(data.as_deref());
        if !self.head_row.begin_append() {
            return self.write(APPEND, &arguments);
        }
        let ctid = self.head_row.ctid();
        let row =
            match self.write_row(APPEND_BY_CTID, &arguments.with_ctid(ctid.unwrap_or_default())) {
                // Another connection may have moved the row by updating it for a checkpoint or a
                // trim. Retry without the cached `ctid`.
                Err(Error::Fenced) if ctid.is_some() => {
                    self.write_row(APPEND_BY_CTID, &arguments.with_ctid([None; 2]))
                }
                result => result,
            }?;
        self.head_row.update(&row)?;
        Ok(rows::decode_head(&row)?)
    }

    fn read(&mut self, first: Index, since: Term, bytes_max: usize) -> Result<Option<Page>, Fault> {
        if !self.has_tables()? {
            return Ok(None);
        }
        let bytes_max = bytes_max.min(PAGE_BYTES_MAX);
        let bounds = [first.0, since.0, bytes_max as u64];
        let bounds = bounds.map(|bound| bound.min(i64::MAX.cast_unsigned()));
        let row = self.query(READ, &QueryArguments::default().with_bigints(&bounds)?)?;
        row.map(|row| rows::decode_page(&row, first, bytes_max)).transpose()
    }

    fn put_piece(&mut self, id: CheckpointId, number: u32, data: &[u8]) -> Result<(), Fault> {
        let numbers = [u64::from(number), u64::from(crc32c::crc32c(data))];
        let arguments =
            QueryArguments::default().with_id(id.0).with_bigints(&numbers)?.with_data(Some(data));
        self.query(PUT_PIECE, &arguments).map(drop)
    }

    fn put_checkpoint(&mut self, fence: Fence, checkpoint: Checkpoint) -> Result<Head, Error> {
        self.write(
            PUT_CHECKPOINT,
            &QueryArguments::from_fence(fence)?.with_checkpoint(Some(checkpoint))?,
        )
    }

    fn piece(&mut self, id: CheckpointId, number: u32) -> Result<Option<Bytes>, Fault> {
        if !self.has_tables()? {
            return Ok(None);
        }
        let arguments =
            QueryArguments::default().with_id(id.0).with_bigints(&[u64::from(number)])?;
        let row = self.query(READ_PIECE, &arguments)?;
        // If the chunk is missing, try another host next time. This one may be a former primary,
        // which lacks the newer checkpoints.
        if let (None, Some((_, host_index))) = (&row, &self.session) {
            self.hosts.avoid(*host_index);
        }
        row.as_ref().map(rows::decode_piece).transpose()
    }

    fn trim(&mut self, fence: Fence) -> Result<Head, Error> {
        let arguments = QueryArguments::from_fence(fence)?;
        let head = self.write(TRIM, &arguments)?;
        // `TRIM` only updates the head, and each `DELETE_OBSOLETE_ROWS` deletes only some of the
        // trimmed rows. The loop terminates, because the leader stores no new checkpoint meanwhile.
        while self.query(DELETE_OBSOLETE_ROWS, &arguments)?.is_some() {}
        // `VACUUM` cannot remove rows that a running append can still see. So run `TRIM` again
        // first: it updates the head row, and therefore waits for such an append to finish.
        self.query(TRIM, &arguments)?;
        self.vacuum();
        Ok(head)
    }

    fn held_transactions(&mut self) -> Result<u64, Fault> {
        let rows = self.run(async |session: &mut PostgresSession| {
            Ok(session.query(OLDEST_SNAPSHOT_AGE, &[]).await?.value)
        })?;
        let age = rows.first().map(|row| rows::column::<i64>(row, "held")).transpose()?;
        Ok(age.unwrap_or_default().max(0).unsigned_abs())
    }

    fn other_clusters(&mut self) -> Result<Vec<String>, Fault> {
        // The limit keeps a log line readable.
        const OTHER_CLUSTERS: &str = "SELECT ARRAY(SELECT name FROM etcdd_heads WHERE name <> $1 \
            ORDER BY name LIMIT 20) AS names";
        let row = self.query(OTHER_CLUSTERS, &QueryArguments::default())?;
        Ok(row.map(|row| rows::column(&row, "names")).transpose()?.unwrap_or_default())
    }

    fn rest(&mut self) {
        if let Some((session, _)) = self.session.take() {
            session.close();
        }
        if let Some(runtime) = self.runtime.take() {
            // Dropping the runtime would block on a DNS lookup that has timed out.
            runtime.shutdown_background();
        }
    }
}

impl Drop for PostgresJournal {
    fn drop(&mut self) {
        self.rest();
    }
}

impl fmt::Debug for PostgresJournal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let settings = &self.hosts.settings;
        f.debug_tuple("Postgres").field(&settings.url.to_string()).field(&settings.cluster).finish()
    }
}

impl<'a> QueryArguments<'a> {
    fn from_fence(fence: Fence) -> Result<Self, Fault> {
        Ok(Self::default()
            .with_id(fence.cluster.0)
            .with_bigints(&[fence.term.0])?
            .with_id(fence.leader.0))
    }

    /// Adds an ID, which is cast bit for bit to a signed `bigint`.
    fn with_id(mut self, id: u64) -> Self {
        self.numbers.push(Some(id.cast_signed()));
        self
    }

    fn with_bigints(mut self, numbers: &[u64]) -> Result<Self, Fault> {
        for number in numbers {
            self.numbers.push(Some(to_bigint(*number)?));
        }
        Ok(self)
    }

    fn with_checkpoint(mut self, checkpoint: Option<Checkpoint>) -> Result<Self, Fault> {
        let Some(Checkpoint { id, position, pieces, bytes }) = checkpoint else {
            self.numbers.extend([None::<i64>; 5]);
            return Ok(self);
        };
        self.with_id(id.0).with_bigints(&[
            position.term.0,
            position.index.0,
            u64::from(pieces),
            bytes,
        ])
    }

    fn with_ctid(&self, ctid: [Option<i64>; 2]) -> Self {
        Self { numbers: [&self.numbers[..], &ctid].concat(), data: self.data.clone() }
    }

    fn with_data(mut self, data: Option<&'a [u8]>) -> Self {
        self.data.push(data);
        self
    }
}

fn new_runtime() -> Result<Runtime, Fault> {
    runtime::Builder::new_current_thread().enable_all().build().map_err(|error| {
        Fault::new(FaultKind::Unreachable, format!("a runtime cannot be created: {error}"))
    })
}
