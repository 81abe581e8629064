//! The version of etcd that this project is compatible with.

/// The release of etcd that the messages are taken from, and that members and tools behave like.
pub const ETCD_VERSION: &str = "3.7.1";

/// The revision with which `HashKV` asks whether a member has data of the v2 API. If it has, it
/// answers with the index of that store as `hash_revision`. Otherwise it refuses the revision as a
/// future one, and so do etcd and the versions of etcdd without the v2 API.
pub const V2_PROBE_REVISION: i64 = i64::MAX - 0x7632;
