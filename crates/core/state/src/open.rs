//! Open clusters: those in which etcd may be a member.
//!
//! ```text
//!                     finish
//!   open, level 0  ───────────►  closed, level 7 or higher
//!                  ◄───────────
//!                     reopen
//! ```
//!
//! **Applying** follows from the level, the cluster's version and the bytes of an entry. At
//! [`Level::FIRST`](crate::Level::FIRST), every entry has the effect that it has in etcd of the
//! cluster's version (`rules.rs`). If this program cannot do that, a member goes [`OutOfService`],
//! and a conversion [halts](crate::Halt::Incompatible) before the entry. A
//! cluster of the first release cannot tell, because its log has no entry for which that matters.
//!
//! **Proposing** follows from a record in the engine, the
//! [open version](crate::Published::open_version). While it exists, a member proposes only what
//! etcd of that version knows (`limits.rs`), and checks some commands first (`patches.rs`). The
//! record is written by [`seed`], by [`stream_from_etcd`](crate::database::stream_from_etcd) and by
//! [`reopen`]. It is removed by [`finish`], and by every other entry that raises the level.
//!
//! Writes of the v2 API need that record, too, because only an open member follows the index of
//! etcd's v2 store (`v2.rs`).
//!
//! Patch releases of etcd have added rules. This program follows the newest ones, and reports a
//! [`DivergenceRisk`] for each entry that an older patch applies differently.
//!
//! The open version is stored, because the version `3.7.0` without a level could be etcd or the
//! first release.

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
pub use self::transitions::{finish, reopen, seed, seed_origin};
pub use self::v2::{V2Content, is_refused_by_version, v2_index_increment};
pub use crate::codec::etcd_v2::V2Request;
pub use crate::codec::operation::{ClusterTransition, remember_origin, transition};
pub use crate::codec::undecodable::UndecodableCommand;
pub use crate::divergence::DivergenceRisk;
pub use crate::records::out_of_service::OutOfService;
