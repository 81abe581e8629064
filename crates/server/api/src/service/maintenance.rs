//! The `etcdserverpb.Maintenance` service: status, alarms, defragmentation, hashes and leadership
//! transfer.
//!
//! The handlers read [`Published`], an immutable view of the member's applied state.

use std::sync::Arc;
use std::time::Instant;

use go::{format_duration, format_size};
use host::Defragmented;
use proto::ETCD_VERSION as VERSION;
use proto::etcdserverpb::alarm_request::AlarmAction;
use proto::etcdserverpb::{
    AlarmMember, AlarmRequest, AlarmResponse, AlarmType, DefragmentRequest, DefragmentResponse,
    DowngradeInfo, HashKvRequest, HashKvResponse, HashRequest, HashResponse, MoveLeaderRequest,
    MoveLeaderResponse, ResponseHeader, StatusRequest, StatusResponse,
};
use services::Caller;
use state::{Command, Published, read};
use tokio::sync::OwnedSemaphorePermit;
use tonic::Status;
use tracing::{info, warn};
use units::{NodeId, Revision};

use crate::error;
use crate::shared::{ApiContext, expect_outcome};

/// Handles the RPCs of the `Maintenance` service, except `Snapshot` and `Downgrade`.
pub(crate) struct MaintenanceService {
    pub(crate) shared: ApiContext,
}

impl MaintenanceService {
    pub(crate) async fn alarm(
        &self,
        caller: &Caller,
        request: AlarmRequest,
    ) -> Result<AlarmResponse, Status> {
        if request.action != i32::from(AlarmAction::Get) {
            self.shared.require_root(caller).await?;
        }
        let command = Command { alarm: Some(request), ..Command::default() };
        let mut response = expect_outcome!(self.shared.propose(command).await?, Alarm);
        self.shared.fill_header(&mut response.header);
        Ok(response)
    }

    pub(crate) async fn status(
        &self,
        _: &Caller,
        _: StatusRequest,
    ) -> Result<StatusResponse, Status> {
        // Read the published state first, so that the reported applied index never exceeds the
        // commit index.
        let published = self.shared.keyspace.published();
        let status = self.shared.handle.status().await.map_err(error::from_host_error)?.consensus;
        let (size, in_use) = self.db_sizes(&published);
        let mut errors = errors(status.leader, &published);
        errors.extend(published.out_of_service_notice(self.shared.handle.identity().node));
        // Also report a fault of the journal.
        errors.extend(self.shared.handle.journal_fault().map(|fault| fault.to_string()));
        Ok(StatusResponse {
            header: Some(self.shared.header()),
            version: VERSION.to_owned(),
            db_size: saturating_i64(size),
            leader: status.leader.map_or(0, |leader| leader.0),
            raft_index: status.commit.0,
            raft_term: status.term.0,
            raft_applied_index: published.applied.index.0,
            errors,
            db_size_in_use: saturating_i64(in_use),
            is_learner: self.shared.is_learner(),
            storage_version: published
                .cluster_version
                .map_or_else(String::new, |version| version.to_string()),
            // A quota in the cluster-wide settings overrides this member's flag.
            db_size_quota: self
                .shared
                .handle
                .config()
                .state
                .or_shared(published.registry())
                .quota_bytes
                .map_or(0, saturating_i64),
            downgrade_info: Some(DowngradeInfo {
                enabled: published.downgrade.is_some(),
                target_version: published
                    .downgrade
                    .map(|target| target.to_string())
                    .unwrap_or_default(),
            }),
        })
    }

    pub(crate) async fn defragment(
        &self,
        _: &Caller,
        _: DefragmentRequest,
    ) -> Result<DefragmentResponse, Status> {
        info!("starting defragment");
        let start = Instant::now();
        let (previous_size, previous_in_use) = self.db_sizes(&self.shared.keyspace.published());
        info!(
            "current-db-size-bytes" = previous_size,
            "current-db-size" = format_size(previous_size),
            "current-db-size-in-use-bytes" = previous_in_use,
            "current-db-size-in-use" = format_size(previous_in_use),
            "defragmenting"
        );
        match self.shared.handle.defragment().await {
            Ok(Defragmented::Done) => Ok(()),
            Ok(Defragmented::DiskFull) => Err(Status::unknown(
                "failed to defragment: the disk has no room for new copies of the engine's files",
            )),
            Err(error) => Err(error::from_host_error(error)),
        }
        .inspect_err(|status| warn!("error" = status.message(), "failed to defragment"))?;
        let (size, in_use) = self.db_sizes(&self.shared.keyspace.published());
        info!(
            "current-db-size-bytes-diff" = saturating_i64(size) - saturating_i64(previous_size),
            "current-db-size-bytes" = size,
            "current-db-size" = format_size(size),
            "current-db-size-in-use-bytes-diff" =
                saturating_i64(in_use) - saturating_i64(previous_in_use),
            "current-db-size-in-use-bytes" = in_use,
            "current-db-size-in-use" = format_size(in_use),
            "took" = format_duration(start.elapsed()),
            "finished defragmenting directory"
        );
        info!("finished defragment");
        Ok(DefragmentResponse::default())
    }

    /// Returns the size of the storage engine's files, and the size in use.
    fn db_sizes(&self, published: &Published) -> (u64, u64) {
        let in_use = published.size();
        // The files may not contain the latest writes yet. Tools subtract the size in use from the
        // file size, so the file size must not be the smaller one.
        (self.shared.handle.engine_stats().disk_bytes.max(in_use), in_use)
    }

    /// Waits for a permit that limits the number of concurrent hash computations.
    async fn hash_permit(&self) -> Result<OwnedSemaphorePermit, Status> {
        Arc::clone(&self.shared.queues.hashes).acquire_owned().await.map_err(|_| error::stopped())
    }

    pub(crate) async fn hash(&self, _: &Caller, _: HashRequest) -> Result<HashResponse, Status> {
        let permit = self.hash_permit().await?;
        let pacer = Arc::clone(self.shared.handle.pace());
        let start = Instant::now();
        let hashed = self.shared.read(move |published| {
            let _permit = permit;
            let revision = published.snapshot.revision().0;
            // The pacer throttles the scan, so that hashing does not slow down other requests.
            Ok(read::hash_all(&pacer.awaited_state(published))?.map(|hash| (hash, revision)))
        });
        // Report the revision that was hashed, because newer ones may have been published
        // meanwhile.
        let (hash, revision) = hashed.await?;
        self.shared.handle.metrics().hash.took(start.elapsed());
        let header = ResponseHeader { revision, ..self.shared.header_without_revision() };
        Ok(HashResponse { header: Some(header), hash })
    }

    pub(crate) async fn hash_kv(
        &self,
        _: &Caller,
        request: HashKvRequest,
    ) -> Result<HashKvResponse, Status> {
        let keyspace = self.shared.keyspace.clone();
        let node = self.shared.handle.identity().node;
        let revision = Revision(request.revision);
        self.hash_response(async move { keyspace.hash(node, revision).await }).await
    }

    /// Like [`hash_kv`](Self::hash_kv), but reads only the data that has changed since the previous
    /// call.
    pub(crate) async fn cached_hash(
        &self,
        _: &Caller,
        request: HashKvRequest,
    ) -> Result<HashKvResponse, Status> {
        let keyspace = self.shared.keyspace.clone();
        let revision = Revision(request.revision);
        self.hash_response(async move { keyspace.cached_hash(revision).await }).await
    }

    async fn hash_response(
        &self,
        hash: impl Future<Output = Result<host::KeyspaceHash, host::Error>> + Send + 'static,
    ) -> Result<HashKvResponse, Status> {
        let permit = self.hash_permit().await?;
        // The read continues even if the call is canceled, so a separate task holds the permit.
        let hashed = tokio::spawn(async move {
            let _permit = permit;
            hash.await
        });
        let hashed = hashed.await.map_err(|_| error::stopped())?.map_err(error::from_read_error)?;
        let revision = hashed.newest.0;
        Ok(HashKvResponse {
            header: Some(ResponseHeader { revision, ..self.shared.header_without_revision() }),
            hash: hashed.hash,
            compact_revision: hashed.compacted.0,
            hash_revision: hashed.revision.0,
        })
    }

    pub(crate) async fn move_leader(
        &self,
        _: &Caller,
        request: MoveLeaderRequest,
    ) -> Result<MoveLeaderResponse, Status> {
        if self.shared.leader() != Some(self.shared.handle.identity().node) {
            return Err(error::not_leader());
        }
        let target = Some(request.target_id).filter(|id| *id != 0).map(NodeId);
        let target = target.ok_or_else(error::bad_leader_transferee)?;
        self.shared
            .handle
            .cluster()
            .transfer_leader(target)
            .await
            .map_err(error::from_transfer_error)?;
        Ok(MoveLeaderResponse::default())
    }
}

fn saturating_i64(count: u64) -> i64 {
    i64::try_from(count).unwrap_or(i64::MAX)
}

/// Returns the `errors` field of a status response: a missing leader, and the active alarms.
fn errors(leader: Option<NodeId>, published: &Published) -> Vec<String> {
    let alarms = published.alarms.of(AlarmType::None);
    let no_leader = leader.is_none().then(|| error::no_leader().message().to_owned());
    no_leader.into_iter().chain(alarms.iter().map(format_alarm)).collect()
}

/// Formats an alarm in protobuf's text format, which omits a member ID of 0.
fn format_alarm(alarm: &AlarmMember) -> String {
    let kind = AlarmType::try_from(alarm.alarm);
    let kind = kind.map_or_else(|_| alarm.alarm.to_string(), |kind| kind.as_str_name().to_owned());
    match alarm.member_id {
        0 => format!("alarm:{kind}"),
        id => format!("memberID:{id} alarm:{kind}"),
    }
}
