//! Log bookkeeping that is shared by [`Consensus`](crate::Consensus) implementations. It contains
//! no election or replication logic.
//!
//! - [`Log`] keeps the terms and the newest entries in memory.
//! - [`Writes`] tracks which entries are durable.
//! - [`ApplyProgress`] tracks which entries the state machine has applied.
//! - [`Unapplied`] tracks unapplied configuration changes.
//! - [`is_plausible`] rejects messages that no correct member can have sent.

mod applying;
mod log;
mod plausible;
mod random;
mod start;
mod unapplied;
mod writes;

pub use applying::ApplyProgress;
pub use log::{Log, fitting, weight};
pub use plausible::{is_plausible, is_sound};
pub use random::Random;
pub use start::{first_state, may_campaign_early, may_forget_leader};
pub use unapplied::Unapplied;
pub use writes::Writes;
