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

use crate::apply::tally::Tally;
use crate::config::Config;
use crate::doubt::Doubt;
use crate::level::{Level, Version};
use crate::permit::Writers;
use crate::queries::answer::Answering;
use crate::records::alarm::Alarms;
use crate::records::attached::Attached;
use crate::records::limits::Limits;
use crate::records::members::Members;
use crate::records::out_of_service::OutOfService;
use crate::records::users::{AuthCommandReport, TokenChange};

/// The state while a group of entries is applied.
pub(crate) struct Work<'a> {
    pub(crate) group: Group,
    pub(crate) backend: &'a dyn Backend,
    /// See [`BATCH_BYTES_MAX`](crate::apply::pieces::BATCH_BYTES_MAX).
    pub(crate) batch_bytes_max: usize,
    /// Reads the records for the answer to the current command.
    pub(crate) answering: Answering,
    /// The bytes of the records in the answers to earlier commands.
    pub(crate) answered_bytes: usize,
    pub(crate) attached: &'a Attached,
    pub(crate) lessor: &'a mut Lessor,
    /// Called after each piece of a large command.
    pub(crate) after_piece: Option<&'a mut dyn FnMut(&mut Lessor)>,
    pub(crate) config: &'a Config,
    pub(crate) now: Time,
    pub(crate) members: Arc<Members>,
    pub(crate) conf_state: Arc<ConfState>,
    pub(crate) alarms: Arc<Alarms>,
    pub(crate) auth: Arc<Auth>,
    pub(crate) limits: Arc<Limits>,
    pub(crate) registry: Arc<Registry>,
    pub(crate) timeline: Arc<Timeline>,
    pub(crate) writers: &'a mut Writers,
    /// See [`Applied`](crate::Applied::tokens).
    pub(crate) tokens: Vec<TokenChange>,
    /// See [`Applied`](crate::Applied::managed).
    pub(crate) managed: Vec<AuthCommandReport>,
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
    /// See [`Applied`](crate::Applied::doubts).
    pub(crate) doubts: Vec<Doubt>,
    /// An active alarm that etcd 3.4 and 3.5 ignore until they restart.
    pub(crate) ignored_alarm: &'a mut Option<AlarmType>,
    /// The events for watchers.
    pub(crate) events: Vec<Arc<Changes>>,
    /// The revision of the last compaction in the group.
    pub(crate) compacted: Option<Revision>,
    /// See [`Applied`](crate::Applied::compacted_before).
    pub(crate) compacted_before: Option<Revision>,
    /// Whether a command exceeded the quota.
    pub(crate) exceeded: bool,
    pub(crate) tally: Tally,
}
