//! `etcdd.upgrade.v1.Upgrade`: the releases of the members, and the end of an upgrade.

use host::UpgradeAction;
use proto::etcdserverpb::{HashKvRequest, HashKvResponse};
use proto::upgradepb::{FinishRequest, FinishResponse, StatusRequest, StatusResponse};
use services::{Caller, Upgrade, async_trait};
use state::read::former_hash_kv;
use tonic::Status;
use units::Revision;

use crate::calls::Table;
use crate::error;

/// Learners answer these calls, too.
#[async_trait]
impl Upgrade for Table {
    async fn upgrade_status(
        &self,
        caller: &Caller,
        _: StatusRequest,
    ) -> Result<StatusResponse, Status> {
        let Self { service, .. } = self;
        service.refuse_out_of_service()?;
        service.require_user(caller).await?;
        let status = service.handle.upgrade(UpgradeAction::Status).await;
        let mut status = status.map_err(error::of_host)?;
        status.header = Some(service.header());
        Ok(status)
    }

    async fn upgrade_finish(
        &self,
        caller: &Caller,
        _: FinishRequest,
    ) -> Result<FinishResponse, Status> {
        let Self { service, .. } = self;
        service.refuse_out_of_service()?;
        service.require_root(caller).await?;
        let status = service.handle.upgrade(UpgradeAction::Finish).await.map_err(error::of_host)?;
        if !status.obstacles.is_empty() {
            let obstacles = status.obstacles.join("; ");
            return Err(Status::failed_precondition(format!("cannot finish: {obstacles}")));
        }
        let mut response = FinishResponse::default();
        (response.header, response.level) = (Some(service.header()), status.level);
        Ok(response)
    }

    async fn former_hash(
        &self,
        caller: &Caller,
        request: HashKvRequest,
    ) -> Result<HashKvResponse, Status> {
        let Self { service, .. } = self;
        service.refuse_out_of_service()?;
        service.require_root(caller).await?;
        let revision = Revision(request.revision);
        let mut response = service.read(move |state| former_hash_kv(state, revision)).await?;
        service.complete(&mut response.header);
        Ok(response)
    }
}
