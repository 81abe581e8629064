//! Checks passwords and creates tokens, for both v3 and v2 logins.

use std::time::SystemTime;

use identity::{AuthToken, Password, random_token_prefix};
use proto::etcdserverpb::InternalAuthenticateRequest;
use services::Caller;
use state::{Command, auth};
use tonic::Status;
use tracing::info;

use crate::error;
use crate::shared::identify;
use crate::shared::{ApiContext, expect_outcome};

impl ApiContext {
    /// Verifies a user's password. An unknown user gets the same error as a wrong password.
    pub(crate) async fn check_password(
        &self,
        caller: &Caller,
        name: &str,
        password: &Password,
    ) -> Result<(), Status> {
        let _permit = self.login_permit(caller).await?;
        let hash = self.keyspace.published().auth.password(name).cloned();
        let passwords = &self.logins.passwords;
        let matches = match hash {
            Ok(hash) => {
                let matches = passwords.matches(password, &hash).await;
                let matches = matches.map_err(identify::credential_error)?;
                if !matches {
                    info!("user-name" = name, "invalid password");
                }
                matches
            }
            Err(auth::AuthRefusal::LoginFailed) => {
                // Take as long for an unknown user as for a wrong password, so that callers cannot
                // find out which users exist.
                passwords
                    .simulate_password_check(password)
                    .await
                    .map_err(identify::credential_error)?;
                false
            }
            Err(refusal) => return Err(error::from_refusal(refusal.into())),
        };
        if matches { Ok(()) } else { Err(error::auth_failed()) }
    }

    /// Creates an auth token for a user whose password has been verified. `revision` is the auth
    /// revision at the time of that check.
    pub(crate) async fn create_token(
        &self,
        caller: &Caller,
        name: &str,
        revision: u64,
    ) -> Result<String, Status> {
        match &self.logins.tokens {
            AuthToken::Simple => {
                // A simple token is replicated through Raft, so that every member accepts it.
                let authenticate = Some(InternalAuthenticateRequest {
                    name: name.to_owned(),
                    simple_token: random_token_prefix(),
                    ..InternalAuthenticateRequest::default()
                });
                let command = Command { authenticate, ..Command::default() };
                Ok(expect_outcome!(self.propose_fairly(caller, command).await?, Authenticate).token)
            }
            AuthToken::Jwt(jwt) => {
                jwt.sign(name, revision, SystemTime::now()).map_err(identify::credential_error)
            }
            AuthToken::Disabled => Err(error::auth_failed()),
        }
    }
}
