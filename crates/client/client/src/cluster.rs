//! The calls that list and change the members of the cluster.

use proto::etcdserverpb::{
    MemberAddRequest, MemberAddResponse, MemberListRequest, MemberListResponse,
    MemberPromoteRequest, MemberPromoteResponse, MemberRemoveRequest, MemberRemoveResponse,
    MemberUpdateRequest, MemberUpdateResponse,
};
use proto::repairpb::{MemberRepairRequest, MemberRepairResponse};

use crate::call::send;
use crate::client::Client;
use crate::error::Error;

/// How current an answer must be.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum Consistency {
    /// The answer contains every change that was committed before the request.
    Linearizable,
    /// The answer is what the chosen member has applied, and may be out of date.
    Serializable,
}

/// The role of a new member.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum Role {
    /// It receives the log, but has no vote until it is promoted.
    Learner,
    /// It has a vote from the start.
    Voter,
}

impl Client {
    /// Lists the members.
    ///
    /// # Errors
    ///
    /// [`Error::Refused`], or a connection error or timeout, as in every call.
    pub async fn members(&self, consistency: Consistency) -> Result<MemberListResponse, Error> {
        let linearizable = consistency == Consistency::Linearizable;
        let request = MemberListRequest { linearizable };
        self.call(request, send!(cluster.member_list)).await
    }

    /// Adds a member to the cluster. Its process is started afterwards.
    ///
    /// # Errors
    ///
    /// [`Error::Refused`], or a connection error or timeout, as in every call.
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
    /// [`Error::Refused`], or a connection error or timeout, as in every call.
    pub async fn member_remove(&self, id: u64) -> Result<MemberRemoveResponse, Error> {
        self.call(MemberRemoveRequest { id }, send!(cluster.member_remove)).await
    }

    /// Changes a member's peer URLs.
    ///
    /// # Errors
    ///
    /// [`Error::Refused`], or a connection error or timeout, as in every call.
    pub async fn member_update(
        &self,
        id: u64,
        peer_urls: Vec<String>,
    ) -> Result<MemberUpdateResponse, Error> {
        let request = MemberUpdateRequest { id, peer_urls };
        self.call(request, send!(cluster.member_update)).await
    }

    /// Replaces the data of a running member with a copy that a majority of the voters confirms,
    /// and clears its alarm CORRUPT. This takes as long as copying the data, and continues after a
    /// timeout. etcd does not have this call.
    ///
    /// # Errors
    ///
    /// [`Error::Refused`], or a connection error or timeout, as in every call.
    pub async fn member_repair(&self, id: u64) -> Result<MemberRepairResponse, Error> {
        self.call(MemberRepairRequest { id }, send!(repair.member_repair)).await
    }

    /// Makes a learner a voter.
    ///
    /// # Errors
    ///
    /// [`Error::Refused`], or a connection error or timeout, as in every call.
    pub async fn member_promote(&self, id: u64) -> Result<MemberPromoteResponse, Error> {
        self.call(MemberPromoteRequest { id }, send!(cluster.member_promote)).await
    }
}
