//! The traits for etcdd's extension services, which etcd does not have. The [`OwnMethod`] enum
//! lists their gRPC methods.

use async_trait::async_trait;
use proto::{
    OwnMethod, autopilotpb, etcdserverpb as pb, historypb, limitspb, migratepb, upgradepb,
};
use tonic::Status;

use crate::caller::Caller;

/// Defines a trait for each service. Each row gives the method's enum variant, the function name,
/// and the request and response types.
macro_rules! traits {
    ($unsupported:ident, $methods:ident; $(
        $(#[$doc:meta])*
        $service:ident {
            $($(#[$method_doc:meta])* $method:ident $function:ident($request:ty) -> $response:ty;)*
        }
    )+) => {$(
        $(#[$doc])*
        #[async_trait]
        pub trait $service: Send + Sync {
            $(
                $(#[$method_doc])*
                async fn $function(&self, _caller: &Caller, _request: $request)
                    -> Result<$response, Status>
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

    /// The `etcdd.autopilot.v1` services. The autopilot manages a cluster's membership,
    /// certificates and backups.
    Autopilot {
        /// Returns the registry and the members.
        AutopilotStatus autopilot_status(autopilotpb::StatusRequest) -> autopilotpb::StatusResponse;
        /// Sets the desired membership.
        AutopilotConfigure autopilot_configure(autopilotpb::ConfigureRequest) -> autopilotpb::Done;
        /// Starts or stops draining a member, which moves leadership and clients away from it.
        AutopilotDrain member_drain(autopilotpb::DrainRequest) -> autopilotpb::Done;
        /// Lists the events that the members have recorded since they started.
        AutopilotEvents events(autopilotpb::EventsRequest) -> autopilotpb::EventList;
        /// Creates a join token for new machines.
        AutopilotTokenCreate token_create(autopilotpb::TokenCreateRequest)
            -> autopilotpb::TokenCreateResponse;
        /// Revokes a join token.
        AutopilotTokenRevoke token_revoke(autopilotpb::RevokeRequest)
            -> autopilotpb::RevokeResponse;
        /// Issues a certificate for a client's key.
        AutopilotCertIssue cert_issue(autopilotpb::CertIssueRequest)
            -> autopilotpb::CertIssueResponse;
        /// Revokes a certificate, or all certificates of a user.
        AutopilotCertRevoke cert_revoke(autopilotpb::RevokeRequest) -> autopilotpb::RevokeResponse;
        /// Returns the information that a backup needs and etcd's API does not provide.
        AutopilotBackupFacts backup_facts(autopilotpb::BackupFactsRequest)
            -> autopilotpb::BackupFactsResponse;
        /// Returns the phase of a CA rotation, and the members, users and connections that still
        /// depend on the old CAs.
        CaStatus ca_status(autopilotpb::CaStatusRequest) -> autopilotpb::CaStatusResponse;
        /// Performs one step of a CA rotation.
        CaRotate ca_rotate(autopilotpb::CaRotateRequest) -> autopilotpb::CaStatusResponse;
        /// Returns the cluster-wide settings.
        ConfigGet config_get(autopilotpb::ConfigGetRequest) -> autopilotpb::ConfigResponse;
        /// Changes cluster-wide settings.
        ConfigSet config_set(autopilotpb::ConfigSetRequest) -> autopilotpb::ConfigResponse;
        /// Lists the data that a change to cluster-wide settings would destroy or expose.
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
        /// Like `HashKV`, but reads only the data that changed since the previous call.
        HistoryCachedHash cached_hash(pb::HashKvRequest) -> pb::HashKvResponse;
    }

    /// `etcdd.limits.v1.Limits`: prefix quotas and per-user limits.
    Limits {
        /// Lists all limits.
        LimitsList limits_list(limitspb::ListRequest) -> limitspb::LimitsResponse;
        /// Sets or deletes a limit.
        LimitsChange limits_change(limitspb::ChangeRequest) -> limitspb::LimitsResponse;
    }

    /// `etcdd.migrate.v1.Migrate`: migration of a cluster between etcd and etcdd.
    Migrate {
        /// Reports whether each member runs etcd or etcdd.
        MigrateStatus migrate_status(migratepb::StatusRequest) -> migratepb::StatusResponse;
        /// Returns the hash of any member's keys.
        MigrateHash migrate_hash(migratepb::HashRequest) -> migratepb::HashResponse;
        /// Makes the cluster etcdd-only, so that etcd members can no longer join.
        MigrateFinish migrate_finish(migratepb::FinishRequest) -> migratepb::FinishResponse;
        /// Makes the cluster a mixed cluster again, which a given version of etcd can join.
        MigrateReopen migrate_reopen(migratepb::ReopenRequest) -> migratepb::ReopenResponse;
    }

    /// `etcdd.upgrade.v1.Upgrade`: upgrades of a cluster to a newer etcdd release.
    Upgrade {
        /// Reports each member's release, and the features that stay disabled until the upgrade is
        /// finished.
        UpgradeStatus upgrade_status(upgradepb::StatusRequest) -> upgradepb::StatusResponse;
        /// Raises the cluster's command level to the highest level that all members support.
        UpgradeFinish upgrade_finish(upgradepb::FinishRequest) -> upgradepb::FinishResponse;
        /// Hashes the keyspace with the legacy algorithm of releases up to 0.1.2.
        UpgradeFormerHash former_hash(pb::HashKvRequest) -> pb::HashKvResponse;
    }
}

/// Returns the error with which etcd responds to an extension method, whose service it does not
/// know.
fn unknown_service(method: OwnMethod) -> Status {
    let service = method.path().split('/').nth(1).unwrap_or_default();
    Status::unimplemented(format!("unknown service {service}"))
}
