//! `v3lockpb.Lock` and `v3electionpb.Election`. After the checks of the table, the calls go to the
//! implementation that the program has added, if it has one.

use proto::v3electionpb::{
    CampaignRequest, CampaignResponse, LeaderRequest, LeaderResponse, ProclaimRequest,
    ProclaimResponse, ResignRequest, ResignResponse,
};
use proto::v3lockpb::{LockRequest, LockResponse, UnlockRequest, UnlockResponse};
use services::{Caller, Messages};
use tonic::Status;

use crate::service::Service;

impl Service {
    pub(crate) async fn lock(
        &self,
        caller: &Caller,
        request: LockRequest,
    ) -> Result<LockResponse, Status> {
        self.locks.lock.lock(caller, request).await
    }

    pub(crate) async fn unlock(
        &self,
        caller: &Caller,
        request: UnlockRequest,
    ) -> Result<UnlockResponse, Status> {
        self.locks.lock.unlock(caller, request).await
    }

    pub(crate) async fn campaign(
        &self,
        caller: &Caller,
        request: CampaignRequest,
    ) -> Result<CampaignResponse, Status> {
        self.locks.election.campaign(caller, request).await
    }

    pub(crate) async fn proclaim(
        &self,
        caller: &Caller,
        request: ProclaimRequest,
    ) -> Result<ProclaimResponse, Status> {
        self.locks.election.proclaim(caller, request).await
    }

    pub(crate) async fn leader_of(
        &self,
        caller: &Caller,
        request: LeaderRequest,
    ) -> Result<LeaderResponse, Status> {
        self.locks.election.leader(caller, request).await
    }

    pub(crate) async fn observe(
        &self,
        caller: &Caller,
        request: LeaderRequest,
    ) -> Result<Messages<LeaderResponse>, Status> {
        self.locks.election.observe(caller, request).await
    }

    pub(crate) async fn resign(
        &self,
        caller: &Caller,
        request: ResignRequest,
    ) -> Result<ResignResponse, Status> {
        self.locks.election.resign(caller, request).await
    }
}
