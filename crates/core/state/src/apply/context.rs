//! The working state of the state machine while it applies a batch of log entries. The other
//! modules in this directory implement its methods.

use alloc::sync::Arc;
use alloc::vec::Vec;

use auth::Auth;
use backend::Backend;
use lease::Lessor;
use mvcc::{Changes, Group};
use proto::autopilotpb::Registry;
use proto::etcdserverpb::AlarmType;
use recovery::Timeline;
use units::{ConfState, Position, Revision, Time};

use crate::apply::stats::ApplyStats;
use crate::config::Config;
use crate::divergence::DivergenceRisk;
use crate::level::{Level, Version};
use crate::permit::LeaseWriterCache;
use crate::queries::response::ResponseCollector;
use crate::records::alarm::Alarms;
use crate::records::attached::LastAttached;
use crate::records::limits::Limits;
use crate::records::members::Members;
use crate::records::out_of_service::OutOfService;
use crate::records::users::{AuthCommandReport, TokenChange};

/// The mutable state while a batch of entries is applied. It starts as a copy of the state that
/// readers see ([`Published`](crate::Published)), and replaces that state when the batch is
/// written.
pub(crate) struct ApplyContext<'a> {
    /// The pending writes, on top of the previous state.
    pub(crate) batch: Group,
    pub(crate) backend: &'a dyn Backend,
    /// The memory limit of a batch. See [`BATCH_BYTES_MAX`](crate::apply::chunks::BATCH_BYTES_MAX).
    pub(crate) batch_bytes_max: usize,
    /// Collects the records for the response to the current command.
    pub(crate) collector: ResponseCollector,
    /// The size of the responses collected so far. It counts towards the batch's memory limit.
    pub(crate) response_bytes: usize,
    /// The index at which each lease last gained a key.
    pub(crate) last_attached: &'a LastAttached,
    pub(crate) lessor: &'a mut Lessor,
    /// Called for each chunk of a large command, so that leases can be renewed meanwhile.
    pub(crate) after_chunk: Option<&'a mut dyn FnMut(&mut Lessor)>,
    pub(crate) config: &'a Config,
    pub(crate) now: Time,
    pub(crate) members: Arc<Members>,
    pub(crate) conf_state: Arc<ConfState>,
    pub(crate) alarms: Arc<Alarms>,
    pub(crate) auth: Arc<Auth>,
    /// The prefix quotas and per-user rate limits.
    pub(crate) limits: Arc<Limits>,
    /// The replicated state for automatic cluster management.
    pub(crate) registry: Arc<Registry>,
    /// Identifies the cluster's history since its last bootstrap, restore or forced start.
    pub(crate) timeline: Arc<Timeline>,
    /// Caches the permission checks for puts with a lease.
    pub(crate) lease_writers: &'a mut LeaseWriterCache,
    /// The auth tokens that were issued or invalidated, in log order.
    pub(crate) token_changes: Vec<TokenChange>,
    /// The commands that changed, or tried to change, users and roles, in log order.
    pub(crate) auth_reports: Vec<AuthCommandReport>,
    /// The log position of the entry that is being applied.
    pub(crate) position: Position,
    pub(crate) cluster_version: Option<Version>,
    pub(crate) downgrade: Option<Version>,
    /// The command level: the set of commands and rules that the cluster has enabled.
    pub(crate) level: Level,
    pub(crate) v2: v2store::Summary,
    /// The etcd version that a mixed cluster accepts; `None` in an etcdd-only cluster. See
    /// [`Published::mixed_version`](crate::Published::mixed_version).
    pub(crate) mixed_version: Option<Version>,
    /// A peer that lacks this entry must get a snapshot, instead of replaying older entries. See
    /// [`Published::floor`](crate::Published::floor).
    pub(crate) floor: Option<Position>,
    /// Set if the member has stopped serving clients, because it could not apply an entry as etcd
    /// does.
    pub(crate) out_of_service: Option<Arc<OutOfService>>,
    /// The entries that an etcd member may have applied differently.
    pub(crate) divergence_risks: Vec<DivergenceRisk>,
    /// An active alarm that etcd 3.4 and 3.5 ignore until they restart.
    pub(crate) ignored_alarm: &'a mut Option<AlarmType>,
    /// The events for watchers.
    pub(crate) events: Vec<Arc<Changes>>,
    /// The revision of the last compaction in the batch.
    pub(crate) compacted: Option<Revision>,
    /// The compacted revision before the batch, if the new compaction can be hashed. See
    /// [`AppliedBatch::compacted_before`](crate::AppliedBatch::compacted_before).
    pub(crate) compacted_before: Option<Revision>,
    /// Whether a command in the batch exceeded the storage quota.
    pub(crate) quota_exceeded: bool,
    pub(crate) stats: ApplyStats,
}
