//! Redacts secrets, such as join tokens and backup targets, from the autopilot's responses.
//!
//! While authentication is disabled, any client may call these RPCs. In a cluster with its own CA,
//! the secrets are then returned only to a caller that presents a root user's certificate.

use std::sync::Arc;

use proto::autopilotpb as pb;
use services::{Autopilot, Caller};
use tonic::Status;

use crate::shared::ApiContext;

/// Wraps the autopilot's RPCs whose responses can contain secrets.
pub(crate) struct SecretFilter {
    pub(crate) shared: ApiContext,
    pub(crate) autopilot: Arc<dyn Autopilot>,
}

impl SecretFilter {
    pub(crate) async fn autopilot_status(
        &self,
        caller: &Caller,
        request: pb::StatusRequest,
    ) -> Result<pb::StatusResponse, Status> {
        let is_verified_root = self.shared.require_verified_root(caller).await.is_ok();
        let mut status = self.autopilot.autopilot_status(caller, request).await?;
        // Remove the registry's join tokens, flags and settings.
        if let Some(registry) = status.registry.as_mut().filter(|_| !is_verified_root) {
            (registry.tokens, registry.flags, registry.settings) = Default::default();
        }
        Ok(status)
    }

    pub(crate) async fn events(
        &self,
        caller: &Caller,
        request: pb::EventsRequest,
    ) -> Result<pb::EventList, Status> {
        let is_verified_root = self.shared.require_verified_root(caller).await.is_ok();
        let mut list = self.autopilot.events(caller, request).await?;
        // The reason for a failed backup reveals the backup target.
        let to_redact =
            list.events.iter_mut().filter(|event| !is_verified_root && event.kind == "backup");
        to_redact.for_each(|event| event.reason.clear());
        Ok(list)
    }

    pub(crate) async fn backup_facts(
        &self,
        caller: &Caller,
        request: pb::BackupFactsRequest,
    ) -> Result<pb::BackupFactsResponse, Status> {
        // Only a verified root user may request the private keys of the CAs.
        if request.wants_authorities {
            self.shared.require_verified_root(caller).await?;
        }
        let mut response = self.autopilot.backup_facts(caller, request).await?;
        // The problem descriptions reveal the backup target.
        if !response.problems.is_empty() && self.shared.require_verified_root(caller).await.is_err()
        {
            response.problems.clear();
        }
        Ok(response)
    }
}
