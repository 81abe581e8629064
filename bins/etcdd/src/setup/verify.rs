//! `etcdd verify`: switches to the member's user, and checks that the machine's directories,
//! certificates and ports work.

use std::ffi::CString;
use std::fs;
use std::path::Path;

use client::{Client, Consistency};
use cmdline::flags::ParsedArgs;
use nix::unistd::{User, initgroups, setgid, setuid};
use pki::MachineDir;
use tls::{Acceptor, Connector};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::task::JoinSet;
use tokio::time::timeout;

use super::configuration::UNVERIFIED_MARKER;
use super::context::{self, SetupContext, print_line};
use super::launch;

const ALPN_PROTOCOL: &[u8] = b"etcdd-verify";

pub(super) fn run(flags: &ParsedArgs) -> Result<(), String> {
    let ctx = SetupContext::existing(flags)?;
    let user = launch::service_user(&ctx)?;
    // The setup commands run this one too, and an unknown name must not stop them.
    if !ctx.directory.file(UNVERIFIED_MARKER).exists() {
        ctx.loader.check_variables_are_known()?;
    }
    user.iter().try_for_each(switch_to)?;
    let runtime = tokio::runtime::Runtime::new().map_err(|error| error.to_string())?;
    let user_suffix = user.map(|user| format!(" as the user {}", user.name)).unwrap_or_default();
    print_line(
        runtime
            .block_on(check(&ctx))
            .map_err(|reason| format!("the member cannot work{user_suffix}: {reason}"))?,
    )
}

fn switch_to(user: &User) -> Result<(), String> {
    let name = CString::new(&*user.name).map_err(|error| error.to_string())?;
    let switched =
        initgroups(&name, user.gid).and_then(|()| setgid(user.gid)).and_then(|()| setuid(user.uid));
    switched.map_err(|error| format!("cannot become the user {}: {error}", user.name))
}

/// Runs all checks, and returns the success message to print.
async fn check(ctx: &SetupContext<'_>) -> Result<&'static str, String> {
    let directory = &ctx.directory;
    let config = ctx.loader.stored_config()?;
    directory.check_readable()?;
    for path in [&directory.0, &config.storage.data_dir].into_iter().chain(&config.storage.wal_dir)
    {
        check_writable(path)?;
    }
    let root_pem = directory.file(MachineDir::ROOT);
    let credential = directory.credential()?;
    for (_, key) in config.auth.token.split(',').filter_map(|it| it.split_once("-key=")) {
        fs::File::open(key).map_err(|error| format!("--auth-token needs {key}: {error}"))?;
    }
    // Check the CA's expiry first, because a request would only time out, without giving the
    // reason.
    if directory.ca_state()?.has_expired() {
        return Err("its CA has expired; pass a new one to `etcdd init --authority-cert`".into());
    }
    let root_tls = tls::Settings {
        own: Some(tls::Pair { certificate: root_pem.clone(), key: root_pem }),
        trusted: Some(directory.file(MachineDir::CLIENT_CA)),
        ..tls::Settings::default()
    };
    // If the ports are in use, the member is probably running, so test it with a real request.
    let listeners = match context::bind_ports(&credential) {
        Ok(listeners) => listeners,
        Err(_) => {
            let options = client::Options {
                tls: Some(root_tls.clone()),
                // The member runs on this machine, and a proxy may be meant for its bucket.
                uses_https_proxy: false,
                ..client::Options::new(config.clients.advertise_urls.to_strings())
            };
            let list_members =
                async { Client::new(options)?.members(Consistency::Linearizable).await };
            let Err(error) = list_members.await else {
                return Ok("The member serves clients over TLS.");
            };
            // Try to bind again, because an `etcdd verify` that is left over from a killed command
            // can occupy the ports briefly.
            context::bind_ports(&credential)
                .map_err(|_| format!("its ports are in use, but a request fails: {error}"))?
        }
    };
    let sides = [
        ("client", &config.clients.tls, &root_tls),
        ("peer", &config.peers.tls, &config.peers.tls),
    ];
    for (listener, (side, server, client)) in listeners.into_iter().zip(sides) {
        let result = check_handshake(listener, &credential.host()?, server, client).await;
        result.map_err(|reason| format!("a TLS connection to the {side} port fails: {reason}"))?;
    }
    Ok("The directories and certificates work. The member is not running.")
}

fn check_writable(directory: &Path) -> Result<(), String> {
    let probe = directory.join(format!(".write-test-{}", std::process::id()));
    let written = fs::write(&probe, "").and_then(|()| fs::remove_file(&probe));
    written.map_err(|error| {
        format!("cannot write to {}: {error}; check its parents, too", directory.display())
    })
}

/// Serves TLS on `listener` in place of the member, and checks that a client can complete a
/// handshake through `host`.
async fn check_handshake(
    listener: std::net::TcpListener,
    host: &str,
    server: &tls::Settings,
    client: &tls::Settings,
) -> Result<(), Box<dyn std::error::Error>> {
    listener.set_nonblocking(true)?;
    let listener = tokio::net::TcpListener::from_std(listener)?;
    let acceptor = Acceptor::new(server, &[ALPN_PROTOCOL]);
    acceptor.config()?;
    let connector = Connector::new(client, &[ALPN_PROTOCOL]);
    let port = listener.local_addr()?.port();
    let mut tasks = JoinSet::new();
    tasks.spawn(async move {
        // Keep accepting, because other machines and clients may connect before the test client
        // does. They offer a different ALPN protocol than the test client.
        while let Ok((stream, _)) = listener.accept().await {
            let acceptor = acceptor.clone();
            tokio::spawn(
                async move { acceptor.accept(stream, None).await.ok()?.shutdown().await.ok() },
            );
        }
    });
    // With TLS 1.3, a read shows whether the server has accepted the client's certificate.
    let connecting = async { connector.connect(host, port).await?.read(&mut [0]).await };
    timeout(tls::HANDSHAKE_TIMEOUT, connecting).await??;
    Ok(())
}
