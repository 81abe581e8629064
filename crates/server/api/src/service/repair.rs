//! The `etcdd.repair.v1.Repair` service, which replaces a member's data with a verified copy.

use proto::repairpb::{MemberRepairRequest, MemberRepairResponse};
use services::Caller;
use state::Refusal;
use tonic::Status;
use units::NodeId;

use crate::error;
use crate::shared::ApiContext;

/// Handles the RPC of the `Repair` service.
pub(crate) struct RepairService {
    pub(crate) shared: ApiContext,
}

impl RepairService {
    pub(crate) async fn member_repair(
        &self,
        _: &Caller,
        request: MemberRepairRequest,
    ) -> Result<MemberRepairResponse, Status> {
        // A member that keeps its log in PostgreSQL is repaired by restarting it with an empty data
        // directory instead.
        if !self.shared.policy().repairs_online {
            return Err(error::not_capable());
        }
        let id = NodeId(request.id);
        if !self.shared.handle.cluster().published().members.current.contains_key(&id) {
            return Err(error::from_host_error(Refusal::MemberNotFound.into()));
        }
        let to_status =
            |cause| Status::failed_precondition(format!("etcdd: cannot repair {cause}"));
        self.shared.handle.cluster().repair_member(id).await.map_err(to_status)?;
        Ok(MemberRepairResponse { header: Some(self.shared.header_without_revision()) })
    }
}
