//! The traits of etcdd's services whose methods are an [`OwnMethod`].

use async_trait::async_trait;
use proto::{
    OwnMethod, autopilotpb, etcdserverpb as pb, historypb, limitspb, migratepb, upgradepb,
};
use tonic::Status;

use crate::caller::Caller;

/// Defines a trait for each service. A row has the method, the function and its messages.
macro_rules! traits {
    ($unsupported:ident, $methods:ident; $(
        $(#[$doc:meta])*
        $service:ident {
            $($(#[$says:meta])* $method:ident $function:ident($request:ty) -> $answer:ty;)*
        }
    )+) => {$(
        $(#[$doc])*
        #[async_trait]
        pub trait $service: Send + Sync {
            $(
                $(#[$says])*
                async fn $function(&self, _caller: &Caller, _request: $request)
                    -> Result<$answer, Status>
                {
                    Err($unsupported($methods::$method))
                }
            )*
        }
    )+};
}
pub(crate) use traits;

traits! {
    unknown_service, OwnMethod;

    /// The services of `etcdd.autopilot.v1`: a cluster that looks after itself.
    Autopilot {
        /// Shows the registry and the members.
        AutopilotStatus autopilot_status(autopilotpb::StatusRequest) -> autopilotpb::StatusResponse;
        /// Sets the wanted members.
        AutopilotConfigure autopilot_configure(autopilotpb::ConfigureRequest) -> autopilotpb::Done;
        /// Moves leadership and clients away from a member, or ends that.
        AutopilotDrain member_drain(autopilotpb::DrainRequest) -> autopilotpb::Done;
        /// Lists what the members have seen since their start.
        AutopilotEvents events(autopilotpb::EventsRequest) -> autopilotpb::EventList;
        /// Makes a token with which machines join.
        AutopilotTokenCreate token_create(autopilotpb::TokenCreateRequest)
            -> autopilotpb::TokenCreateResponse;
        /// Ends a token.
        AutopilotTokenRevoke token_revoke(autopilotpb::RevokeRequest)
            -> autopilotpb::RevokeResponse;
        /// Signs a client's key.
        AutopilotCertIssue cert_issue(autopilotpb::CertIssueRequest)
            -> autopilotpb::CertIssueResponse;
        /// Ends a certificate, or all certificates of a user.
        AutopilotCertRevoke cert_revoke(autopilotpb::RevokeRequest) -> autopilotpb::RevokeResponse;
        /// Returns what a backup needs besides etcd's API.
        AutopilotBackupFacts backup_facts(autopilotpb::BackupFactsRequest)
            -> autopilotpb::BackupFactsResponse;
        /// Lists what still depends on the old CAs.
        CaStatus ca_status(autopilotpb::CaStatusRequest) -> autopilotpb::CaStatusResponse;
        /// Takes a step of a CA rotation.
        CaRotate ca_rotate(autopilotpb::CaRotateRequest) -> autopilotpb::CaStatusResponse;
        /// Shows the shared settings.
        ConfigGet config_get(autopilotpb::ConfigGetRequest) -> autopilotpb::ConfigResponse;
        /// Changes shared settings.
        ConfigSet config_set(autopilotpb::ConfigSetRequest) -> autopilotpb::ConfigResponse;
        /// Lists what a change of shared settings would destroy or expose.
        ConfigPreviewGet config_preview(autopilotpb::ConfigSetRequest)
            -> autopilotpb::ConfigPreviewResponse;
        /// Revokes certificates, and reports which ones.
        RevocationRevoke revoke_with_report(autopilotpb::RevokeRequest)
            -> autopilotpb::RevocationReport;
    }

    /// `etcdd.history.v1.History`: the times and hashes of revisions.
    History {
        /// Returns the member's map from time to revision.
        HistoryTimes revision_times(historypb::TimesRequest) -> historypb::TimesResponse;
        /// Like `HashKV`, but reads only what has changed since the previous call.
        HistoryCachedHash cached_hash(pb::HashKvRequest) -> pb::HashKvResponse;
    }

    /// `etcdd.limits.v1.Limits`: quotas of prefixes, and limits of users.
    Limits {
        /// Lists all limits.
        LimitsList limits_list(limitspb::ListRequest) -> limitspb::LimitsResponse;
        /// Sets or deletes a limit.
        LimitsChange limits_change(limitspb::ChangeRequest) -> limitspb::LimitsResponse;
    }

    /// `etcdd.migrate.v1.Migrate`: the move of a cluster between etcd and etcdd.
    Migrate {
        /// Asks which program each member runs.
        MigrateStatus migrate_status(migratepb::StatusRequest) -> migratepb::StatusResponse;
        /// Asks any member for the hash of its keys.
        MigrateHash migrate_hash(migratepb::HashRequest) -> migratepb::HashResponse;
        /// Closes the cluster for etcd.
        MigrateFinish migrate_finish(migratepb::FinishRequest) -> migratepb::FinishResponse;
        /// Opens the cluster for a version of etcd.
        MigrateReopen migrate_reopen(migratepb::ReopenRequest) -> migratepb::ReopenResponse;
    }

    /// `etcdd.upgrade.v1.Upgrade`: the move of a cluster to a newer release.
    Upgrade {
        /// Asks each member for its release, and says what waits for the end of the upgrade.
        UpgradeStatus upgrade_status(upgradepb::StatusRequest) -> upgradepb::StatusResponse;
        /// Raises the cluster's command level to the one that all members know.
        UpgradeFinish upgrade_finish(upgradepb::FinishRequest) -> upgradepb::FinishResponse;
        /// Hashes the keyspace as releases up to 0.1.2 do.
        UpgradeFormerHash former_hash(pb::HashKvRequest) -> pb::HashKvResponse;
    }
}

/// The answer of etcd.
fn unknown_service(method: OwnMethod) -> Status {
    let service = method.path().split('/').nth(1).unwrap_or_default();
    Status::unimplemented(format!("unknown service {service}"))
}
