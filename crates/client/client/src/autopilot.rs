//! Calls of the service `Autopilot`. etcd, and etcdd up to 0.1.2, reject them with
//! [`Code::Unimplemented`](crate::Code).

use proto::autopilotpb as pb;

use crate::call::send;
use crate::client::Client;
use crate::error::Error;

macro_rules! calls {
    ($($(#[$says:meta])* $function:ident($request:ty) -> $answer:ty;)*) => {
        impl Client {$(
            $(#[$says])*
            ///
            /// # Errors
            ///
            /// [`Error::Refused`], or a connection error or timeout, as in every call.
            pub async fn $function(&self, request: $request) -> Result<$answer, Error> {
                self.call(request, send!(autopilot.$function)).await
            }
        )*}
    };
}

calls! {
    /// Shows the registry and the members.
    autopilot_status(pb::StatusRequest) -> pb::StatusResponse;
    /// Sets the wanted members.
    autopilot_configure(pb::ConfigureRequest) -> pb::Done;
    /// Moves leadership and clients away from a member, or ends that.
    member_drain(pb::DrainRequest) -> pb::Done;
    /// Lists what the members have seen since their start.
    events(pb::EventsRequest) -> pb::EventList;
    /// Makes a token with which machines join.
    token_create(pb::TokenCreateRequest) -> pb::TokenCreateResponse;
    /// Ends a token.
    token_revoke(pb::RevokeRequest) -> pb::RevokeResponse;
    /// Signs a client's key.
    cert_issue(pb::CertIssueRequest) -> pb::CertIssueResponse;
    /// Ends a certificate, or all certificates of a user.
    cert_revoke(pb::RevokeRequest) -> pb::RevokeResponse;
    /// Returns what a backup needs besides etcd's API.
    backup_facts(pb::BackupFactsRequest) -> pb::BackupFactsResponse;
    /// Lists what still depends on the old CAs.
    ca_status(pb::CaStatusRequest) -> pb::CaStatusResponse;
    /// Takes a step of a CA rotation.
    ca_rotate(pb::CaRotateRequest) -> pb::CaStatusResponse;
    /// Shows the shared settings.
    config_get(pb::ConfigGetRequest) -> pb::ConfigResponse;
    /// Changes shared settings.
    config_set(pb::ConfigSetRequest) -> pb::ConfigResponse;
    /// Lists what a change of shared settings would destroy or expose.
    config_preview(pb::ConfigSetRequest) -> pb::ConfigPreviewResponse;
    /// Revokes a certificate, or all certificates of a user, and reports which ones.
    revoke_with_report(pb::RevokeRequest) -> pb::RevocationReport;
}
