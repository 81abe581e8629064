//! A journal in PostgreSQL.
//!
//! ```text
//!   URL, name ──► Database ── open ──► Postgres ── one statement ──► a function in the schema
//!                                                                        │
//!                        etcdd_heads   etcdd_reigns   etcdd_batches   etcdd_pieces
//! ```
//!
//! Many clusters share the tables. The first write creates them.
//!
//! The calls are functions of PL/pgSQL, because the server keeps their plans also behind a pooler.
//! A trim deletes in steps, without the head's lock.
//!
//! # Invariants
//!
//! - Each statement is a whole transaction, and takes one round trip. So a member that freezes
//!   holds no lock.
//! - A session has no state, so that a pooler can give each transaction to another one.
//! - A write is done only if its commit has waited for the disk and the synchronous standbys, and
//!   the server has sent no warning during the commit.
//! - Only a server that accepts writes is read. A connection is closed if a statement fails.
//! - Names are parameters. No error and no log line contains the password.
//!
//! # What it does not know
//!
//! Whether the server has synchronous standbys, and how one of them is promoted.
//!
//! # Where to start
//!
//! [`Database`], then `src/schema/1.sql`, which contains the conditions of all calls. `head_row.rs`
//! repeats those of an append, so change both together.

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
