//! How the API behaves in an open cluster and with a journal. No other module asks for these.

use host::Handle;
use state::{Published, Version};

/// The choices for one call. An operator can open or close the cluster between two calls.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ApiPolicy {
    /// The version of etcd that can be a member.
    pub(crate) admitted_etcd: Option<Version>,
    /// Whether all members apply commands about users alike. Releases of etcd differ in that.
    pub(crate) has_uniform_auth: bool,
    /// Whether the index in a simple token is that of its login. etcd names the entry before it.
    pub(crate) has_exact_token_index: bool,
    /// Whether the v2 store keeps the history that its watchers need.
    pub(crate) has_v2_history: bool,
    /// Whether `upgrade finish` can raise the command level.
    pub(crate) has_command_levels: bool,
    /// Whether followers ask for a promotion over HTTP, as those that run etcd do.
    pub(crate) promotes_over_http: bool,
    /// Whether a running member can be repaired. With a journal, an empty directory does that.
    pub(crate) repairs_online: bool,
}

impl ApiPolicy {
    pub(crate) fn of(handle: &Handle) -> Self {
        let admitted_etcd = handle.peek(Published::open_version);
        let is_etcdd_only = admitted_etcd.is_none();
        Self {
            admitted_etcd,
            has_uniform_auth: is_etcdd_only,
            has_exact_token_index: is_etcdd_only,
            has_v2_history: is_etcdd_only,
            has_command_levels: is_etcdd_only,
            promotes_over_http: !is_etcdd_only,
            repairs_online: !handle.has_journal(),
        }
    }
}
