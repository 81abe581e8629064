//! What calls report: traffic for `etcdctl top`, span attributes, metrics and slow-read logs.

pub(crate) mod activity;
pub(crate) mod attributes;
pub(crate) mod monitor;
pub(crate) mod slow;
