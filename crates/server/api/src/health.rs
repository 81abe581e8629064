//! `grpc.health.v1.Health`. The member reports one service, itself, which serves as long as it
//! answers.

use std::collections::BTreeMap;

use futures_util::{StreamExt, stream};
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
            Ok(answer(ServingStatus::Serving))
        } else {
            Err(Status::not_found("unknown service"))
        }
    }

    pub(crate) async fn health_list(
        &self,
        _: &Caller,
        _: HealthListRequest,
    ) -> Result<HealthListResponse, Status> {
        let statuses = BTreeMap::from([(OVERALL.to_owned(), answer(ServingStatus::Serving))]);
        Ok(HealthListResponse { statuses })
    }

    pub(crate) async fn health_watch(
        &self,
        caller: &Caller,
        request: HealthCheckRequest,
    ) -> Result<Messages<HealthCheckResponse>, Status> {
        let mut end = self.shared.ends.of(caller);
        let is_known = request.service == OVERALL;
        let status = if is_known { ServingStatus::Serving } else { ServingStatus::ServiceUnknown };
        // It does not change until the member stops.
        let stopped = stream::once(async move { Err(end.wait().await) });
        Ok(stream::iter([Ok(answer(status))]).chain(stopped).boxed())
    }
}

fn answer(status: ServingStatus) -> HealthCheckResponse {
    HealthCheckResponse { status: status.into() }
}
