//! What each command does to the state. `entries.rs` passes each command to `command.rs`.

pub(crate) mod command;
pub(crate) mod entries;
pub(crate) mod imported;
pub(crate) mod keys;
pub(crate) mod leases;
pub(crate) mod management;
pub(crate) mod pieces;
pub(crate) mod tally;
pub(crate) mod txn;
pub(crate) mod v2;
pub(crate) mod work;
