//! The working state of the state machine while it applies a group of entries. The other modules in
//! this directory implement its methods.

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

/// The mutable state while a group of entries is applied. It starts as a copy of the published
/// state, and becomes the next published state when the group is written.
pub(crate) struct ApplyContext<'a> {
    /// The group's pending writes, on top of the previous snapshot.
    pub(crate) group: Group,
    pub(crate) backend: &'a dyn Backend,
    /// See [`BATCH_BYTES_MAX`](crate::apply::chunks::BATCH_BYTES_MAX).
    pub(crate) batch_bytes_max: usize,
    /// Collects the records for the response to the current command.
    pub(crate) collector: ResponseCollector,
    /// The size of the responses collected so far. It counts towards the group's memory limit.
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
    pub(crate) limits: Arc<Limits>,
    pub(crate) registry: Arc<Registry>,
    pub(crate) timeline: Arc<Timeline>,
    /// Caches the permission checks for puts with a lease.
    pub(crate) lease_writers: &'a mut LeaseWriterCache,
    /// See [`AppliedGroup::token_changes`](crate::AppliedGroup::token_changes).
    pub(crate) token_changes: Vec<TokenChange>,
    /// See [`AppliedGroup::auth_reports`](crate::AppliedGroup::auth_reports).
    pub(crate) auth_reports: Vec<AuthCommandReport>,
    /// The log position of the entry that is being applied.
    pub(crate) position: Position,
    pub(crate) cluster_version: Option<Version>,
    pub(crate) downgrade: Option<Version>,
    pub(crate) level: Level,
    pub(crate) v2: v2store::Summary,
    /// The etcd version of a mixed cluster; `None` in an etcdd-only cluster. See
    /// [`Published::open_version`](crate::Published::open_version).
    pub(crate) open_version: Option<Version>,
    /// Peers that lack this entry need a snapshot. See
    /// [`Published::floor`](crate::Published::floor).
    pub(crate) floor: Option<Position>,
    /// See [`Published::out_of_service`](crate::Published::out_of_service).
    pub(crate) out_of_service: Option<Arc<OutOfService>>,
    /// See [`AppliedGroup::divergence_risks`](crate::AppliedGroup::divergence_risks).
    pub(crate) divergence_risks: Vec<DivergenceRisk>,
    /// An active alarm that etcd 3.4 and 3.5 ignore until they restart.
    pub(crate) ignored_alarm: &'a mut Option<AlarmType>,
    /// The events for watchers.
    pub(crate) events: Vec<Arc<Changes>>,
    /// The revision of the last compaction in the group.
    pub(crate) compacted: Option<Revision>,
    /// See [`AppliedGroup::compacted_before`](crate::AppliedGroup::compacted_before).
    pub(crate) compacted_before: Option<Revision>,
    /// Whether a command in the group exceeded the storage quota.
    pub(crate) quota_exceeded: bool,
    pub(crate) stats: ApplyStats,
}
