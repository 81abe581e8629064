//! The state while a group of entries is applied. The other modules of this folder change it.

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

/// The state while a group of entries is applied.
pub(crate) struct ApplyContext<'a> {
    pub(crate) group: Group,
    pub(crate) backend: &'a dyn Backend,
    /// See [`BATCH_BYTES_MAX`](crate::apply::chunks::BATCH_BYTES_MAX).
    pub(crate) batch_bytes_max: usize,
    /// Reads the records for the answer to the current command.
    pub(crate) collector: ResponseCollector,
    /// The bytes of the records in the answers to earlier commands.
    pub(crate) response_bytes: usize,
    pub(crate) last_attached: &'a LastAttached,
    pub(crate) lessor: &'a mut Lessor,
    /// Called after each piece of a large command.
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
    pub(crate) lease_writers: &'a mut LeaseWriterCache,
    /// See [`AppliedGroup`](crate::AppliedGroup::token_changes).
    pub(crate) token_changes: Vec<TokenChange>,
    /// See [`AppliedGroup`](crate::AppliedGroup::auth_reports).
    pub(crate) auth_reports: Vec<AuthCommandReport>,
    /// The position of the current entry.
    pub(crate) position: Position,
    pub(crate) cluster_version: Option<Version>,
    pub(crate) downgrade: Option<Version>,
    pub(crate) level: Level,
    pub(crate) v2: v2store::Summary,
    /// See [`Published`](crate::Published::open_version).
    pub(crate) open_version: Option<Version>,
    /// See [`Published`](crate::Published::floor).
    pub(crate) floor: Option<Position>,
    /// See [`Published`](crate::Published::out_of_service).
    pub(crate) out_of_service: Option<Arc<OutOfService>>,
    /// See [`AppliedGroup`](crate::AppliedGroup::divergence_risks).
    pub(crate) divergence_risks: Vec<DivergenceRisk>,
    /// An active alarm that etcd 3.4 and 3.5 ignore until they restart.
    pub(crate) ignored_alarm: &'a mut Option<AlarmType>,
    /// The events for watchers.
    pub(crate) events: Vec<Arc<Changes>>,
    /// The revision of the last compaction in the group.
    pub(crate) compacted: Option<Revision>,
    /// See [`AppliedGroup`](crate::AppliedGroup::compacted_before).
    pub(crate) compacted_before: Option<Revision>,
    /// Whether a command exceeded the quota.
    pub(crate) quota_exceeded: bool,
    pub(crate) stats: ApplyStats,
}
