//! `etcdd.repair.v1.Repair`: replaces the data of a member with a verified copy.

use proto::repairpb::{MemberRepairRequest, MemberRepairResponse};
use services::Caller;
use state::Refusal;
use tonic::Status;
use units::NodeId;

use crate::error;
use crate::service::Service;

impl Service {
    pub(crate) async fn member_repair(
        &self,
        _: &Caller,
        request: MemberRepairRequest,
    ) -> Result<MemberRepairResponse, Status> {
        // Such a member is repaired by a start with an empty data directory.
        if self.handle.has_journal() {
            return Err(error::not_capable());
        }
        let id = NodeId(request.id);
        if !self.handle.published().members.current.contains_key(&id) {
            return Err(error::of_host(Refusal::MemberNotFound.into()));
        }
        let failed = |why| Status::failed_precondition(format!("etcdd: cannot repair {why}"));
        self.handle.repair_member(id).await.map_err(failed)?;
        Ok(MemberRepairResponse { header: Some(self.header_without_revision()) })
    }
}
