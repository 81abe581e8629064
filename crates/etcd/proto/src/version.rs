//! The version of etcd that this project is compatible with.

/// The etcd release that etcdd's servers and tools emulate and report. It tracks the newest patch
/// release, because Kubernetes operators refuse to replace etcd with a lower version.
pub const ETCD_VERSION: &str = "3.7.5";

/// The `/version` response header in which a member reports its etcdd release. The body is the same
/// as etcd's.
pub const RELEASE_HEADER: &str = "etcdd-release";

/// A sentinel revision for `HashKV` that probes whether a member has v2 data. A member that has v2
/// data responds with the v2 store's index in `hash_revision`. Any other member rejects the request
/// as one for a future revision. That includes etcd, and the etcdd releases without the v2 API.
pub const V2_PROBE_REVISION: i64 = i64::MAX - 0x7632;
