//! Client methods that list and change the cluster's members.

use proto::etcdserverpb::{
    MemberAddRequest, MemberAddResponse, MemberListRequest, MemberListResponse,
    MemberPromoteRequest, MemberPromoteResponse, MemberRemoveRequest, MemberRemoveResponse,
    MemberUpdateRequest, MemberUpdateResponse,
};
use proto::repairpb::{MemberRepairRequest, MemberRepairResponse};

use crate::call::send;
use crate::client::Client;
use crate::error::Error;

/// The consistency level of a read.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum Consistency {
    /// The response reflects every change that was committed before the request.
    Linearizable,
    /// The response reflects the chosen member's applied state, which may be stale.
    Serializable,
}

/// The role of a new member.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum Role {
    /// The member replicates the log, but cannot vote until it is promoted.
    Learner,
    /// The member votes from the start.
    Voter,
}

impl Client {
    /// Lists the members.
    ///
    /// # Errors
    ///
    /// Fails if the member rejects the request ([`Error::Refused`]), is unreachable, or times out.
    pub async fn members(&self, consistency: Consistency) -> Result<MemberListResponse, Error> {
        let linearizable = consistency == Consistency::Linearizable;
        let request = MemberListRequest { linearizable };
        self.call(request, send!(cluster.member_list)).await
    }

    /// Adds a member to the cluster. Start the new member's process after this call.
    ///
    /// # Errors
    ///
    /// Fails if the member rejects the request ([`Error::Refused`]), is unreachable, or times out.
    pub async fn member_add(
        &self,
        peer_urls: Vec<String>,
        role: Role,
    ) -> Result<MemberAddResponse, Error> {
        let request = MemberAddRequest { peer_urls, is_learner: role == Role::Learner };
        self.call(request, send!(cluster.member_add)).await
    }

    /// Removes a member.
    ///
    /// # Errors
    ///
    /// Fails if the member rejects the request ([`Error::Refused`]), is unreachable, or times out.
    pub async fn member_remove(&self, id: u64) -> Result<MemberRemoveResponse, Error> {
        self.call(MemberRemoveRequest { id }, send!(cluster.member_remove)).await
    }

    /// Changes a member's peer URLs.
    ///
    /// # Errors
    ///
    /// Fails if the member rejects the request ([`Error::Refused`]), is unreachable, or times out.
    pub async fn member_update(
        &self,
        id: u64,
        peer_urls: Vec<String>,
    ) -> Result<MemberUpdateResponse, Error> {
        let request = MemberUpdateRequest { id, peer_urls };
        self.call(request, send!(cluster.member_update)).await
    }

    /// Replaces a running member's data with a copy that a majority of the voters confirms, and
    /// clears the member's CORRUPT alarm. The call takes as long as copying the data, and the
    /// repair continues if the call times out. etcd does not have this RPC.
    ///
    /// # Errors
    ///
    /// Fails if the member rejects the request ([`Error::Refused`]), is unreachable, or times out.
    pub async fn member_repair(&self, id: u64) -> Result<MemberRepairResponse, Error> {
        self.call(MemberRepairRequest { id }, send!(repair.member_repair)).await
    }

    /// Promotes a learner to a voter.
    ///
    /// # Errors
    ///
    /// Fails if the member rejects the request ([`Error::Refused`]), is unreachable, or times out.
    pub async fn member_promote(&self, id: u64) -> Result<MemberPromoteResponse, Error> {
        self.call(MemberPromoteRequest { id }, send!(cluster.member_promote)).await
    }
}
