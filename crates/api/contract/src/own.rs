//! The traits of etcdd's services whose methods are an [`OwnMethod`].

use async_trait::async_trait;
use proto::{OwnMethod, etcdserverpb as pb, limitspb, migratepb, upgradepb};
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
