//! The version of etcd that this project is compatible with.

/// The release of etcd that members and tools behave like, and report. Operators for Kubernetes
/// refuse to replace etcd with a lower number, so it follows the newest patch.
pub const ETCD_VERSION: &str = "3.7.5";

/// The header of the page `/version` in which a member names its release of etcdd. The body of that
/// page is etcd's.
pub const RELEASE_HEADER: &str = "etcdd-release";

/// The revision with which `HashKV` asks whether a member has data of the v2 API. If it has, it
/// answers with the index of that store as `hash_revision`. Otherwise it refuses the revision as a
/// future one, and so do etcd and the versions of etcdd without the v2 API.
pub const V2_PROBE_REVISION: i64 = i64::MAX - 0x7632;
