//! Implements `--root-password-file`, which enables authentication before the member serves its
//! first client.

use std::time::Duration;

use api::Api;
use config::{Config, Error};
use host::MemberHandle;
use proto::etcdserverpb as pb;
use services::{Caller, Services, Status};
use state::auth::ROOT;
use tokio::time::timeout;
use tracing::{info, warn};

/// The delay after a failed attempt. It is long enough for another member to finish its own
/// attempt.
const RETRY_DELAY: Duration = Duration::from_secs(1);

/// Reads the password file, if one is configured, and strips the trailing newline.
pub(crate) fn read(config: &Config) -> Result<Option<String>, Error> {
    let password = config.auth.root_password_file.as_deref().map(pki::read_password).transpose();
    password.map_err(|error| Error::Bootstrap(format!("--root-password-file: {error}")))
}

/// Retries until authentication is enabled, or the member has stopped. Other members may be
/// enabling it concurrently, so a failed attempt is normal.
pub(crate) async fn enable_auth(handle: &MemberHandle, api: &Api, password: &str) {
    let services = api.services_as_root();
    while !handle.keyspace().published().auth.is_enabled() {
        let Err(status) = try_enable_auth(handle, &services, password).await else {
            return info!("enabled authentication with --root-password-file");
        };
        warn!("error" = status.message(), "serving no clients until authentication is enabled");
        if timeout(RETRY_DELAY, handle.stopped()).await.is_ok() {
            return;
        }
    }
}

/// Creates the root user and role if they are missing, sets the password, and enables
/// authentication.
async fn try_enable_auth(
    handle: &MemberHandle,
    services: &Services,
    password: &str,
) -> Result<(), Status> {
    let auth = &services.auth;
    let caller = &Caller::default();
    let current = handle.keyspace().published().auth.clone();
    let name = ROOT.to_owned();
    let password = password.to_owned();
    if current.users().any(|user| user == ROOT) {
        auth.user_change_password(
            caller,
            pb::AuthUserChangePasswordRequest { name, password, ..Default::default() },
        )
        .await?;
    } else {
        auth.user_add(caller, pb::AuthUserAddRequest { name, password, ..Default::default() })
            .await?;
    }
    if current.roles().all(|role| role != ROOT) {
        auth.role_add(caller, pb::AuthRoleAddRequest { name: ROOT.into() }).await?;
    }
    auth.user_grant_role(
        caller,
        pb::AuthUserGrantRoleRequest { user: ROOT.into(), role: ROOT.into() },
    )
    .await?;
    auth.auth_enable(caller, pb::AuthEnableRequest {}).await.map(drop)
}
