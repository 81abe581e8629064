//! Bookkeeping that parts with a log share. It makes no decisions about consensus.
//!
//! [`Log`] holds the terms and the newest entries in memory, [`Writes`] knows which entries are
//! durable, [`ApplyProgress`] knows which entries the state machine has applied, and [`Unapplied`]
//! knows which entries contain configuration changes. [`is_plausible`] rejects messages that no
//! member can have sent.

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

// A released name, which programs may still use.
#[cfg_attr(not(semver_check), doc(hidden))]
pub use self::ApplyProgress as Applying;
