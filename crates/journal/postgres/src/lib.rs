//! Stores the journal in PostgreSQL.
//!
//! ```text
//!   URL, name ──► Database ── open ──► Postgres ── one statement ──► a function in the schema
//!                                                                        │
//!                        etcdd_heads   etcdd_reigns   etcdd_batches   etcdd_pieces
//! ```
//!
//! Many clusters share the tables, which the first write creates:
//!
//! - `etcdd_heads` has each cluster's metadata row, called its head.
//! - `etcdd_reigns` has the leader and the first index of each term.
//! - `etcdd_batches` has the log entries, in batches.
//! - `etcdd_pieces` has the chunks of checkpoints, which are snapshots of the state machine.
//!
//! Each journal call runs a PL/pgSQL function, because the server caches the query plans of
//! functions even behind a connection pooler. Trimming the log deletes rows in steps, without
//! locking the head row.
//!
//! # Invariants
//!
//! - Each statement is a whole transaction, and takes one round trip. So a frozen member holds no
//!   lock.
//! - A session has no state, so that a pooler can run each transaction on a different server
//!   connection.
//! - A write succeeds only if its commit has waited for the disk and the synchronous standbys, and
//!   the server has sent no warning during the commit.
//! - Reads go only to a server that accepts writes. A connection is closed if a statement fails.
//! - Cluster names are passed as query parameters. No error or log line contains the password.
//!
//! # Out of scope
//!
//! This crate does not know whether the server has synchronous standbys, or how one of them is
//! promoted.
//!
//! # Where to start
//!
//! Start with [`Database`], then `src/schema/1.sql`, which has the SQL functions and the conditions
//! that each write checks. `head_row.rs` duplicates the conditions of an append, so change both
//! together.

mod calls;
mod connect;
mod database;
mod fault;
mod head_row;
mod password;
mod rows;
mod schema;
mod secure;
mod session;
mod settings;
mod socket;
mod url;

pub use calls::PostgresJournal;
pub use database::Database;
pub use settings::PostgresSettingsError;
pub use url::redact;
