//! The `etcdd.upgrade.v1.Upgrade` service, which reports the release that each member runs, and
//! finishes a rolling upgrade by enabling the new release's replicated features.

use host::UpgradeAction;
use proto::etcdserverpb::{HashKvRequest, HashKvResponse};
use proto::upgradepb::{FinishRequest, FinishResponse, StatusRequest, StatusResponse};
use services::Caller;
use state::read::legacy_hash_kv;
use tonic::Status;
use units::Revision;

use crate::error;
use crate::shared::ApiContext;

/// Handles the RPCs of the `Upgrade` service.
pub(crate) struct UpgradeService {
    pub(crate) shared: ApiContext,
}

impl UpgradeService {
    pub(crate) async fn upgrade_status(
        &self,
        _: &Caller,
        _: StatusRequest,
    ) -> Result<StatusResponse, Status> {
        let status = self.shared.handle.cluster().upgrade(UpgradeAction::Status).await;
        let mut status = status.map_err(error::from_host_error)?;
        status.header = Some(self.shared.header());
        Ok(status)
    }

    pub(crate) async fn upgrade_finish(
        &self,
        _: &Caller,
        _: FinishRequest,
    ) -> Result<FinishResponse, Status> {
        let status = self
            .shared
            .handle
            .cluster()
            .upgrade(UpgradeAction::Finish)
            .await
            .map_err(error::from_host_error)?;
        // The status lists every problem that prevents the upgrade from finishing.
        if !status.obstacles.is_empty() {
            let reasons = status.obstacles.join("; ");
            return Err(Status::failed_precondition(format!("cannot finish: {reasons}")));
        }
        let mut response = FinishResponse::default();
        response.header = Some(self.shared.header());
        response.level = status.level;
        Ok(response)
    }

    /// Hashes the keyspace with the legacy algorithm of releases up to 0.1.2, whose backups contain
    /// that hash.
    pub(crate) async fn former_hash(
        &self,
        _: &Caller,
        request: HashKvRequest,
    ) -> Result<HashKvResponse, Status> {
        let revision = Revision(request.revision);
        let mut response = self.shared.read(move |state| legacy_hash_kv(state, revision)).await?;
        self.shared.fill_header(&mut response.header);
        Ok(response)
    }
}
