//! The `console` command, which serves the web console on a loopback address, for a cluster or for
//! offline data such as a snapshot file.

use std::net::SocketAddr;

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use client::Credentials;
use console::{ConsoleSource, LocalConsole};
use tls::Expiry;

use crate::call::CommandCall;
use crate::failure::{CliFailure, write_stdout};
use crate::flags::{Flag, FlagType};
use crate::global::GlobalSettings;
use crate::signals::ShutdownSignals;

pub(crate) static FLAGS: [Flag; 1] =
    [Flag::new("listen", FlagType::String, "loopback address and port; with port 0, any free one")
        .default("127.0.0.1:0")];

pub(crate) fn console(call: &CommandCall) -> Result<(), CliFailure> {
    call.exact_arguments::<0>("console command does not accept arguments")?;
    let address = call.flags.string("listen");
    let address: SocketAddr = address.parse().map_err(|_| {
        CliFailure::bad_arguments(format!("--listen={address} is not an IP address with a port"))
    })?;
    let server = call.block_on(LocalConsole::listen(address))??;
    let client = call.client()?;
    let settings = call.settings()?;
    let user = user(settings)?;
    call.block_on(async {
        let source = match &settings.offline {
            Some(offline) => ConsoleSource::file(&offline.name(), client),
            None => ConsoleSource::cluster(client, settings.tls.clone(), user),
        };
        let mut signals = ShutdownSignals::new()?;
        eprintln!("Open this URL in a browser. It grants your rights until this command ends.");
        write_stdout(format!("{}\n", server.url()).as_bytes())?;
        let serving = server.serve(source.with_etcdctl_flags(settings.connection_flags()));
        if settings.offline.is_some() {
            // For offline data, another thread handles signals: it removes the temporary copy of
            // the data, and exits the process.
            serving.await;
        } else {
            signals.run_until_signal(serving).await;
        }
        Ok(())
    })?
}

/// Returns the name of the user as whom the client logs in, if the credentials reveal it.
fn user(settings: &GlobalSettings) -> Result<Option<String>, CliFailure> {
    // Without a password or a token, the user is the common name of the client's own certificate.
    let key_pair = settings.tls.as_ref().and_then(|tls| tls.own.as_ref());
    Ok(match (&settings.credentials, key_pair) {
        (Some(Credentials::User { name, .. }), _) => Some(name.clone()),
        (None, Some(key_pair)) => {
            let certificate = Expiry::of_file(&key_pair.certificate)?.into_iter().next();
            certificate.map(|certificate| certificate.common_name).filter(|name| !name.is_empty())
        }
        (Some(Credentials::Token(token)), _) => user_of_jwt(token),
        (None, None) => None,
    })
}

/// Extracts the user name from a JWT without verifying it. The name only selects which roles to
/// query; the members verify the token.
fn user_of_jwt(token: &str) -> Option<String> {
    let claims = URL_SAFE_NO_PAD.decode(token.split('.').nth(1)?).ok()?;
    let claims: serde_json::Value = serde_json::from_slice(&claims).ok()?;
    claims["username"].as_str().map(str::to_owned)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_user_name_is_read_from_a_jwt_but_not_from_a_simple_token() {
        let claims = URL_SAFE_NO_PAD.encode(r#"{"revision":3,"username":"ann"}"#);
        assert_eq!(user_of_jwt(&format!("a.{claims}.b")).as_deref(), Some("ann"));
        assert_eq!(user_of_jwt("abcdefgh.12"), None);
    }
}
