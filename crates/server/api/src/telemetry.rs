//! Telemetry for API calls: traffic statistics for `etcdctl top`, span attributes, metrics and
//! slow-read logs.

pub(crate) mod activity;
pub(crate) mod api_metrics;
pub(crate) mod attributes;
pub(crate) mod slow;
