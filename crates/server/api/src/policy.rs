//! Collects the API behavior that depends on the kind of cluster, so that other modules consult
//! [`ApiPolicy`] instead of testing for each kind. A cluster is mixed or etcdd-only, and uses Raft
//! or a journal.

use host::MemberHandle;
use state::{Published, Version};

/// The API behavior for the current kind of cluster. Create a new value for each call, because an
/// operator can switch between a mixed and an etcdd-only cluster at any time.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ApiPolicy {
    /// The etcd version that may join the cluster, or `None` in an etcdd-only cluster.
    pub(crate) allowed_etcd_version: Option<Version>,
    /// Whether all members apply auth commands identically. A mixed cluster cannot guarantee this,
    /// because etcd releases differ in how they apply these commands.
    pub(crate) has_uniform_auth: bool,
    /// Whether a simple token contains the Raft index of its own login entry. etcd uses the index
    /// of the preceding entry.
    pub(crate) has_exact_token_index: bool,
    /// Whether the v2 store keeps the history that its watchers need.
    pub(crate) has_v2_history: bool,
    /// Whether `etcdctl upgrade finish` can raise the command level.
    pub(crate) has_command_levels: bool,
    /// Whether followers forward learner promotions over HTTP, as etcd followers do.
    pub(crate) promotes_over_http: bool,
    /// Whether a running member can be repaired. With a journal, a member is repaired by starting
    /// it with an empty data directory instead.
    pub(crate) repairs_online: bool,
}

impl ApiPolicy {
    pub(crate) fn for_member(handle: &MemberHandle) -> Self {
        // `mixed_version` is the etcd version that may join. It is `Some` only in a mixed cluster.
        let allowed_etcd_version = handle.cluster().peek(Published::mixed_version);
        let is_etcdd_only = allowed_etcd_version.is_none();
        Self {
            allowed_etcd_version,
            has_uniform_auth: is_etcdd_only,
            has_exact_token_index: is_etcdd_only,
            has_v2_history: is_etcdd_only,
            has_command_levels: is_etcdd_only,
            promotes_over_http: !is_etcdd_only,
            repairs_online: !handle.has_journal(),
        }
    }
}
