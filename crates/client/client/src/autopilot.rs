//! Client methods for the autopilot, the etcdd feature that joins machines to a cluster, issues
//! certificates and schedules backups. etcd rejects these RPCs with
//! [`Code::Unimplemented`](crate::Code).

use proto::autopilotpb as pb;

use crate::call::send;
use crate::client::Client;
use crate::error::Error;

/// Defines one `Client` method per row, which forwards its request to the RPC of the same name.
macro_rules! calls {
    ($($(#[$doc:meta])* $function:ident($request:ty) -> $response:ty;)*) => {
        impl Client {$(
            $(#[$doc])*
            ///
            /// # Errors
            ///
            /// Fails if the member rejects the request ([`Error::Refused`]), is unreachable, or
            /// times out.
            pub async fn $function(&self, request: $request) -> Result<$response, Error> {
                self.call(request, send!(autopilot.$function)).await
            }
        )*}
    };
}

calls! {
    /// Returns the autopilot's replicated state (the registry) and the status of the members.
    autopilot_status(pb::StatusRequest) -> pb::StatusResponse;
    /// Sets the desired number of voters, or the names of the desired members.
    autopilot_configure(pb::ConfigureRequest) -> pb::Done;
    /// Drains a member by moving leadership and clients away from it, or undoes a drain.
    member_drain(pb::DrainRequest) -> pb::Done;
    /// Lists the events that the members have recorded since they started.
    events(pb::EventsRequest) -> pb::EventList;
    /// Creates a join token, with which machines can join the cluster.
    token_create(pb::TokenCreateRequest) -> pb::TokenCreateResponse;
    /// Revokes a join token.
    token_revoke(pb::RevokeRequest) -> pb::RevokeResponse;
    /// Issues a client certificate for a public key.
    cert_issue(pb::CertIssueRequest) -> pb::CertIssueResponse;
    /// Revokes a certificate, or all certificates of a user.
    cert_revoke(pb::RevokeRequest) -> pb::RevokeResponse;
    /// Returns the cluster metadata that a backup needs and that etcd's API does not expose.
    backup_facts(pb::BackupFactsRequest) -> pb::BackupFactsResponse;
    /// Lists what still depends on the old CAs.
    ca_status(pb::CaStatusRequest) -> pb::CaStatusResponse;
    /// Performs one step of a CA rotation.
    ca_rotate(pb::CaRotateRequest) -> pb::CaStatusResponse;
    /// Returns the cluster-wide settings.
    config_get(pb::ConfigGetRequest) -> pb::ConfigResponse;
    /// Changes cluster-wide settings.
    config_set(pb::ConfigSetRequest) -> pb::ConfigResponse;
    /// Previews a change to the cluster-wide settings, and lists what it would destroy or expose.
    config_preview(pb::ConfigSetRequest) -> pb::ConfigPreviewResponse;
    /// Revokes a certificate, or all certificates of a user, and reports which certificates were
    /// revoked.
    revoke_with_report(pb::RevokeRequest) -> pb::RevocationReport;
}
