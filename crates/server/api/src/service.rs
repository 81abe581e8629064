//! The handlers of etcd's services and of etcdd's own. `calls.rs` maps each RPC to one of them.
//!
//! Start with `kv.rs`. A handler validates its request, reads or proposes through
//! [`ApiContext`](crate::shared::ApiContext), and builds etcd's response.

pub(crate) mod cluster;
pub(crate) mod downgrade;
pub(crate) mod health;
pub(crate) mod history;
pub(crate) mod inspect;
pub(crate) mod kv;
pub(crate) mod lease;
pub(crate) mod limits;
pub(crate) mod long_range;
pub(crate) mod maintenance;
pub(crate) mod migrate;
pub(crate) mod poll_on_wake;
pub(crate) mod repair;
pub(crate) mod secrets;
pub(crate) mod snapshot;
pub(crate) mod upgrade;
pub(crate) mod users;
pub(crate) mod v2;
pub(crate) mod watch;
pub(crate) mod write_responses;
