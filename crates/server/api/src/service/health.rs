//! The `grpc.health.v1.Health` service. It reports a single status for the whole member. The status
//! is `NOT_SERVING` while client failover is sending clients to other members, and `SERVING`
//! otherwise.

use std::collections::BTreeMap;

use futures_util::{StreamExt, stream};
use lifecycle::ServingHealth;
use proto::health::health_check_response::ServingStatus;
use proto::health::{
    HealthCheckRequest, HealthCheckResponse, HealthListRequest, HealthListResponse,
};
use services::{Caller, Messages};
use tonic::Status;

use crate::shared::ApiContext;

/// The service name that stands for the whole server. It is the only name that etcd reports.
const WHOLE_SERVER: &str = "";

/// Handles the RPCs of the `Health` service.
pub(crate) struct HealthService {
    pub(crate) shared: ApiContext,
}

impl HealthService {
    pub(crate) async fn health_check(
        &self,
        _: &Caller,
        request: HealthCheckRequest,
    ) -> Result<HealthCheckResponse, Status> {
        if request.service == WHOLE_SERVER {
            Ok(health_response(status(self.shared.diversion.health())))
        } else {
            Err(Status::not_found("unknown service"))
        }
    }

    pub(crate) async fn health_list(
        &self,
        _: &Caller,
        _: HealthListRequest,
    ) -> Result<HealthListResponse, Status> {
        let statuses = BTreeMap::from([(
            WHOLE_SERVER.to_owned(),
            health_response(status(self.shared.diversion.health())),
        )]);
        Ok(HealthListResponse { statuses })
    }

    pub(crate) async fn health_watch(
        &self,
        caller: &Caller,
        request: HealthCheckRequest,
    ) -> Result<Messages<HealthCheckResponse>, Status> {
        let is_known_service = request.service == WHOLE_SERVER;
        let status_of = move |health| {
            if is_known_service { status(health) } else { ServingStatus::ServiceUnknown }
        };
        let state =
            (self.shared.terminator.signal_for(caller), self.shared.diversion.subscribe(), None);
        let changes =
            stream::try_unfold(state, move |(mut end_signal, mut health, last_sent)| async move {
                let status = tokio::select! {
                    biased;
                    Ok(changed) = health.wait_for(|now| Some(status_of(*now)) != last_sent) => {
                        status_of(*changed)
                    }
                    status = end_signal.wait() => return Err(status),
                };
                Ok(Some((health_response(status), (end_signal, health, Some(status)))))
            });
        Ok(changes.boxed())
    }
}

fn status(health: ServingHealth) -> ServingStatus {
    if health == ServingHealth::Healthy {
        ServingStatus::Serving
    } else {
        ServingStatus::NotServing
    }
}

fn health_response(status: ServingStatus) -> HealthCheckResponse {
    HealthCheckResponse { status: status.into() }
}
