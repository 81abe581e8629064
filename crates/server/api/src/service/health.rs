//! `grpc.health.v1.Health`. The member reports one service, itself, which serves unless it
//! sends all its clients to other members.

use std::collections::BTreeMap;

use futures_util::{StreamExt, stream};
use lifecycle::Fitness;
use proto::health::health_check_response::ServingStatus;
use proto::health::{
    HealthCheckRequest, HealthCheckResponse, HealthListRequest, HealthListResponse,
};
use services::{Caller, Messages};
use tonic::Status;

use crate::shared::Shared;

/// The name that stands for the whole server, the only one that etcd has.
const OVERALL: &str = "";

/// The handlers of the calls.
pub(crate) struct Health {
    pub(crate) shared: Shared,
}

impl Health {
    pub(crate) async fn health_check(
        &self,
        _: &Caller,
        request: HealthCheckRequest,
    ) -> Result<HealthCheckResponse, Status> {
        if request.service == OVERALL {
            Ok(answer(status(self.shared.diversion.fitness())))
        } else {
            Err(Status::not_found("unknown service"))
        }
    }

    pub(crate) async fn health_list(
        &self,
        _: &Caller,
        _: HealthListRequest,
    ) -> Result<HealthListResponse, Status> {
        let statuses =
            BTreeMap::from([(OVERALL.to_owned(), answer(status(self.shared.diversion.fitness())))]);
        Ok(HealthListResponse { statuses })
    }

    pub(crate) async fn health_watch(
        &self,
        caller: &Caller,
        request: HealthCheckRequest,
    ) -> Result<Messages<HealthCheckResponse>, Status> {
        let is_known = request.service == OVERALL;
        let of =
            move |fitness| if is_known { status(fitness) } else { ServingStatus::ServiceUnknown };
        let watching = (self.shared.terminator.of(caller), self.shared.diversion.watch(), None);
        let changes =
            stream::try_unfold(watching, move |(mut end, mut fitness, sent)| async move {
                let status = tokio::select! {
                    biased;
                    Ok(changed) = fitness.wait_for(|now| Some(of(*now)) != sent) => of(*changed),
                    status = end.wait() => return Err(status),
                };
                Ok(Some((answer(status), (end, fitness, Some(status)))))
            });
        Ok(changes.boxed())
    }
}

fn status(fitness: Fitness) -> ServingStatus {
    if fitness == Fitness::Fit { ServingStatus::Serving } else { ServingStatus::NotServing }
}

fn answer(status: ServingStatus) -> HealthCheckResponse {
    HealthCheckResponse { status: status.into() }
}
