//! Applies commands to the state. Start at `entries.rs`, which decodes each log entry and passes
//! its command to `command.rs`.

pub(crate) mod chunks;
pub(crate) mod command;
pub(crate) mod context;
pub(crate) mod entries;
pub(crate) mod imported;
pub(crate) mod keys;
pub(crate) mod leases;
pub(crate) mod stats;
pub(crate) mod txn;
pub(crate) mod users;
pub(crate) mod v2;
