//! `Debug` implementations that omit passwords and tokens, because messages end up in logs and test
//! output.

use core::fmt;

use crate::authpb::User;
use crate::autopilotpb::{
    BackupFactsResponse, CaRotateRequest, SettingsRecord, TokenCreateResponse,
};
use crate::etcdserverpb::{
    AuthUserAddRequest, AuthUserChangePasswordRequest, AuthenticateRequest, AuthenticateResponse,
    InternalAuthenticateRequest,
};

/// Implements `Debug` for each message, showing only the listed fields.
macro_rules! impl_redacted_debug {
    ($($message:ident: $($field:ident)*;)*) => {
        $(impl fmt::Debug for $message {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.debug_struct(stringify!($message))
                    $(.field(stringify!($field), &self.$field))*
                    .finish_non_exhaustive()
            }
        })*
    };
}

impl_redacted_debug! {
    AuthUserAddRequest: name options;
    AuthUserChangePasswordRequest: name;
    AuthenticateRequest: name;
    AuthenticateResponse: header;
    BackupFactsResponse: registry_version history restored_from timeline peer_urls;
    CaRotateRequest: step force;
    InternalAuthenticateRequest: name;
    SettingsRecord: bucket;
    TokenCreateResponse: ;
    User: name roles options;
}

#[cfg(test)]
mod tests {
    use alloc::format;

    use super::*;

    #[test]
    fn secrets_are_omitted_from_debug_output() {
        let name = "ann";
        let secret = "xyzzy";
        let user = User { name: name.into(), password: secret.into(), ..User::default() };
        let add = AuthUserAddRequest {
            name: name.into(),
            password: secret.into(),
            hashed_password: secret.into(),
            ..AuthUserAddRequest::default()
        };
        let change = AuthUserChangePasswordRequest {
            name: name.into(),
            password: secret.into(),
            hashed_password: secret.into(),
        };
        let authenticate = AuthenticateRequest { name: name.into(), password: secret.into() };
        let internal = InternalAuthenticateRequest {
            name: name.into(),
            password: secret.into(),
            simple_token: secret.into(),
        };
        let response = AuthenticateResponse { token: secret.into(), ..Default::default() };
        let outputs = [
            format!("{user:?}"),
            format!("{add:?}"),
            format!("{change:?}"),
            format!("{authenticate:?}"),
            format!("{internal:?}"),
            format!("{response:?}"),
        ];
        for (index, outputs) in outputs.iter().enumerate() {
            assert!(!outputs.contains(secret), "{outputs}");
            // The last output, `AuthenticateResponse`, has no user name.
            assert!(outputs.contains(name) || index == 5, "{outputs}");
        }
    }
}
