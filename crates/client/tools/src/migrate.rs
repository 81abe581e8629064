//! Guides the move of a running cluster from etcd to etcdd, and back.
//!
//! A cluster is *open* while etcd may be a member. [`check`] examines a cluster of etcd before the
//! first member is replaced, and [`status`] names each further step. [`finish`] closes the cluster,
//! and [`reopen`] opens it again. Only these two change anything.
//!
//! All of them ask each member at its client URLs, or at an endpoint of the client.

mod examine;
mod findings;
mod hashes;
mod inventory;
mod progress;
mod state;
mod transitions;

pub use self::examine::check;
pub use self::findings::{MigrationFinding, MigrationSeverity};
pub use self::inventory::{MemberSoftware, MigrateError, MigrateOptions};
pub use self::progress::{MemberProgress, MigrationProgress, MigrationState, status};
pub use self::transitions::{finish, reopen};
