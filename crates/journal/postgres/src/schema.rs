//! Checks a PostgreSQL server after connecting, and creates or migrates the tables of the journal.
//! Every failure is reported as a [`Fault`].

use std::cmp::Ordering;

use journal::{Fault, FaultKind};
use tokio_postgres::Row;
use tokio_postgres::types::Type;

use crate::rows::column;
use crate::session::PostgresSession;

/// The fault detail for a server that is a standby.
pub(crate) const STANDBY_DETAIL: &str = "the server is a standby";

/// The scripts that each upgrade the schema by one version. A running member checks the version
/// only when it connects. So if members of an earlier release must stop calling a function, the
/// migration must drop or rename that function.
const MIGRATIONS: [&str; 1] = [include_str!("schema/1.sql")];

const PROBE_QUERY: &str = "SELECT pg_is_in_recovery() AS is_standby, \
    current_setting('transaction_read_only') = 'on' AS is_read_only, \
    current_setting('transaction_isolation') AS isolation, \
    to_regclass('etcdd_schema') IS NOT NULL AS has_tables";

const VERSION_QUERY: &str = "SELECT max(version)::bigint AS version FROM etcdd_schema";

/// Takes an advisory lock, so that only one member migrates at a time. The lock's key is "etcdd" in
/// ASCII. As in `etcdd_begin_write`, a lock timeout keeps abandoned attempts from exhausting the
/// server's connections.
const MIGRATION_PRELUDE: &str = "SELECT set_config('lock_timeout', '4s', true);
    SELECT pg_advisory_xact_lock(435744367716);
    CREATE TABLE IF NOT EXISTS etcdd_schema (version integer PRIMARY KEY);";

/// Checks that the server is a primary that accepts writes. Returns its schema version, or 0 if it
/// has no tables.
pub(crate) async fn probe(session: &mut PostgresSession) -> Result<usize, Fault> {
    let row = query_one(session, PROBE_QUERY).await?;
    if column::<bool>(&row, "is_standby")? {
        return Err(Fault::new(FaultKind::ReadOnly, STANDBY_DETAIL));
    }
    if column::<bool>(&row, "is_read_only")? {
        return Err(Fault::new(FaultKind::ReadOnly, "default_transaction_read_only is on"));
    }
    let isolation: &str = column(&row, "isolation")?;
    if isolation != "read committed" {
        let detail = format!(
            "default_transaction_isolation is \"{isolation}\": set it to \"read committed\" for \
             this role"
        );
        return Err(Fault::new(FaultKind::Refused, detail));
    }
    if !column::<bool>(&row, "has_tables")? {
        return Ok(0);
    }
    let version: Option<i64> = column(&query_one(session, VERSION_QUERY).await?, "version")?;
    let version = version.and_then(|version| usize::try_from(version).ok());
    version.ok_or_else(|| Fault::new(FaultKind::Damaged, "etcdd_schema contains no version"))
}

/// Returns whether a cluster with this name exists. The tables must exist.
pub(crate) async fn has_cluster(session: &mut PostgresSession, name: &str) -> Result<bool, Fault> {
    let query = "SELECT FROM etcdd_heads WHERE name = $1";
    Ok(!session.query(query, &[(&name, Type::TEXT)]).await?.value.is_empty())
}

/// Migrates the tables from `version` to the current schema version. Runs no statement if they are
/// up to date.
pub(crate) async fn migrate(
    session: &mut PostgresSession,
    mut version: usize,
) -> Result<(), Fault> {
    let latest_version = MIGRATIONS.len();
    if version < latest_version {
        session.execute_script(&migration_script()).await?.without_warning()?;
        // A member that runs a later release may have migrated the tables first.
        version = probe(session).await?;
    }
    let detail = match version.cmp(&latest_version) {
        Ordering::Equal => return Ok(()),
        Ordering::Greater => "upgrade etcdd",
        Ordering::Less => "the migration has had no effect",
    };
    let detail = format!(
        "the tables have version {version}, and this release has {latest_version}: {detail}"
    );
    Err(Fault::new(FaultKind::Refused, detail))
}

/// Returns the migration script, which runs as one transaction. It skips each step that another
/// member has already run.
fn migration_script() -> String {
    let steps = MIGRATIONS.iter().zip(1_u32..).map(|(step, version)| {
        format!(
            "DO $step$ BEGIN
             IF NOT EXISTS (SELECT FROM etcdd_schema WHERE version >= {version}) THEN
             {step}
             INSERT INTO etcdd_schema VALUES ({version});
             END IF;
             END $step$;"
        )
    });
    [MIGRATION_PRELUDE.to_owned()].into_iter().chain(steps).collect::<Vec<_>>().join("\n")
}

/// Runs a query that returns one row. Warnings are ignored, because a new session can start with
/// unrelated ones.
async fn query_one(session: &mut PostgresSession, query: &str) -> Result<Row, Fault> {
    let row = session.query(query, &[]).await?.value.pop();
    row.ok_or_else(|| Fault::new(FaultKind::Refused, format!("no row for: {query}")))
}
