//! Guides the live migration of a cluster from etcd to etcdd, and back: the logic of `etcdctl
//! migrate`.
//!
//! During the migration, the cluster is mixed. [`check`] verifies an etcd cluster before its first
//! member is replaced, and [`status`] shows the next step after that. [`finish`] makes the cluster
//! etcdd-only, and [`reopen`] makes it mixed again. Only those last two change anything.
//!
//! All of these functions query each member at its client URLs, or at one of the client's
//! endpoints.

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
