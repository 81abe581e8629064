//! Mixed clusters, in which etcd may be a member alongside etcdd.
//!
//! ```text
//!                       finish
//!   mixed, level 0  ───────────►  etcdd-only, level 7 or higher
//!                   ◄───────────
//!                       reopen
//! ```
//!
//! **Applying** an entry depends on the command level, the cluster version and the entry's bytes.
//! At [`Level::FIRST`](crate::Level::FIRST), every entry has the same effect as in the etcd release
//! that matches the cluster version (`rules.rs`). If etcdd cannot reproduce that effect, a running
//! member goes [`OutOfService`], and the conversion of a data directory
//! [halts](crate::Halt::Incompatible) before the entry. A cluster of the first etcdd release is at
//! this level too, but its log has no entries that these rules affect.
//!
//! **Proposing** depends on a record in the engine, the [mixed
//! version](crate::Published::mixed_version): the etcd version that the cluster accepts. While that
//! record exists, a member proposes only what that etcd version understands (`proposals.rs`), and
//! checks some commands before proposing them (`patch_releases.rs`). The record is written by
//! [`seed`], [`stream_from_etcd`](crate::database::stream_from_etcd) and
//! [`ClusterTransition::Reopen`]. It is removed by [`ClusterTransition::Finish`], and by any other
//! entry that raises the level.
//!
//! Applying etcd's v2 API writes also needs that record, because only a member of a mixed cluster
//! tracks the index of etcd's v2 store (`v2.rs`).
//!
//! etcd's patch releases have added rules for refusing entries. etcdd follows the newest rules, and
//! reports a [`DivergenceRisk`] for each entry that an older patch release applies differently.
//!
//! The mixed version has to be stored, because the cluster version `3.7.0` without a level could
//! come from either etcd or the first etcdd release.

mod passwords;
mod patch_releases;
mod proposals;
mod rules;
mod store_json;
mod times;
mod transitions;
mod v2;

pub use self::proposals::Forbidden;
pub use self::rules::incompatibility;
pub use self::store_json::{
    V2StoreSnapshot, read_store, read_store_without_data, read_v2, write_store,
};
pub use self::transitions::{seed, seed_origin};
pub use self::v2::{V2Content, is_refused_by_version, v2_index_increment};
pub use crate::codec::etcd_v2::V2Request;
pub use crate::codec::operation::{ClusterTransition, transition};
pub use crate::codec::undecodable::UndecodableCommand;
pub use crate::divergence::DivergenceRisk;
pub use crate::records::out_of_service::OutOfService;
