//! Selects an HTTP proxy from environment variables, following Go's rules, and connects through it.

use std::fmt::Display;
use std::future::ready;
use std::net::IpAddr;
use std::pin::pin;
use std::time::Duration;
use std::{env, io};

use futures_util::future::{Either, select};
use http::Uri;
use http::uri::Scheme;
use hyper_util::client::legacy::connect::proxy::Tunnel;
use hyper_util::client::proxy::matcher::{Intercept, Matcher};
use hyper_util::rt::TokioIo;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::time::timeout;
use tower_service::Service;

use crate::{ConnectError, ConnectErrorKind};

/// How long a direct connection to a peer is tried alone, before the proxy is tried in parallel. It
/// covers slow DNS or a distant peer, and leaves half of the default connect timeout.
const DIRECT_HEAD_START: Duration = Duration::from_secs(1);

/// The proxy settings of the environment. By default, there is no proxy.
#[derive(Clone, Default)]
pub(crate) struct ProxyRules {
    for_https: String,
    for_http: String,
    no_proxy: String,
    /// Whether the proxy is only for servers that cannot be reached directly.
    pub(crate) prefers_direct: bool,
}

impl ProxyRules {
    /// Returns the rules of Go's gRPC client, which uses `HTTPS_PROXY` with and without TLS.
    pub(crate) fn for_clients() -> Self {
        Self { for_http: read_env("HTTPS_PROXY"), prefers_direct: false, ..Self::for_peers() }
    }

    /// Returns the rules of Go's HTTP client, except that a direct connection is preferred. A
    /// member often has a proxy for its backup bucket, and that proxy must not partition it.
    pub(crate) fn for_peers() -> Self {
        Self {
            for_https: read_env("HTTPS_PROXY"),
            for_http: read_env("HTTP_PROXY"),
            no_proxy: read_env("NO_PROXY"),
            prefers_direct: true,
        }
    }

    /// Returns the proxy to use for a server, if any. `localhost` and loopback addresses are never
    /// proxied.
    pub(crate) fn proxy_for(&self, scheme: &Scheme, host: &str, port: u16) -> Option<Intercept> {
        let proxy = if *scheme == Scheme::HTTPS { &self.for_https } else { &self.for_http };
        let is_loopback = host.parse::<IpAddr>().is_ok_and(|ip| ip.to_canonical().is_loopback());
        if proxy.is_empty() || is_loopback || host.eq_ignore_ascii_case("localhost") {
            return None;
        }
        // `hyper_util` supports neither ports nor a leading `*` in `NO_PROXY` entries, so handle
        // both here.
        let no_proxy = self.no_proxy.split(',').map(str::trim).filter_map(|entry| {
            let entry = entry.strip_prefix('*').filter(|rest| !rest.is_empty()).unwrap_or(entry);
            match entry
                .rsplit_once(':')
                .filter(|(name, _)| name.ends_with(']') || !name.contains(':'))
            {
                Some((name, entry_port)) => {
                    (entry_port.parse() == Ok(port)).then(|| name.trim_matches(['[', ']']))
                }
                None => Some(entry),
            }
        });
        // In Go, `.example.com` matches only subdomains. `hyper_util` also matches the domain.
        let is_for_subdomains =
            |entry: &&str| entry.strip_prefix('.').is_some_and(|it| it.eq_ignore_ascii_case(host));
        let no_proxy: Vec<&str> = no_proxy.filter(|entry| !is_for_subdomains(entry)).collect();
        if no_proxy.contains(&"*") {
            return None;
        }
        let matcher = Matcher::builder().https(proxy.clone()).no(no_proxy.join(","));
        matcher.build_lossy().intercept(&tunnel_uri(host, port)?)
    }
}

/// Omits the proxy URL, because it can contain a password.
impl std::fmt::Debug for ProxyRules {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("ProxyRules").finish_non_exhaustive()
    }
}

/// Opens a tunnel to a server with a `CONNECT` request. `direct` connects to the proxy.
///
/// The error never has the kind `ConnectionRefused`, which callers take as proof that the server is
/// not running.
pub(crate) async fn open_tunnel<C, S>(
    direct: C,
    proxy: &Intercept,
    host: &str,
    port: u16,
) -> io::Result<S>
where
    C: Service<Uri, Response = TokioIo<S>, Error = io::Error, Future: Send + 'static>,
    S: AsyncRead + AsyncWrite + Send + Unpin + 'static,
{
    let failed = |reason: &dyn Display| {
        ConnectError::dial(io::ErrorKind::Other, format!("proxy {}: {reason}", proxy.uri()))
    };
    if !matches!(proxy.uri().scheme_str(), Some("http" | "https")) {
        return Err(failed(&"only http and https proxies are supported"));
    }
    let server = tunnel_uri(host, port).ok_or_else(|| failed(&"the server's name is invalid"))?;
    let mut tunnel = Tunnel::new(proxy.uri().clone(), direct);
    if let Some(credentials) = proxy.basic_auth() {
        tunnel = tunnel.with_auth(credentials.clone());
    }
    let stream = tunnel.call(server).await.map_err(|error| failed(&ConnectError::of(&error)))?;
    Ok(stream.into_inner())
}

/// Returns the first connection that succeeds. `proxied` starts once `direct` has failed, or after
/// [`DIRECT_HEAD_START`].
pub(crate) async fn direct_or_proxied<T>(
    direct: impl Future<Output = io::Result<T>>,
    proxied: impl Future<Output = io::Result<T>>,
) -> io::Result<T> {
    let mut direct = pin!(direct);
    let direct = match timeout(DIRECT_HEAD_START, &mut direct).await {
        Ok(result) => Either::Left(ready(result)),
        Err(_) => Either::Right(direct),
    };
    let results = match select(direct, pin!(proxied)).await {
        Either::Left((Ok(stream), _)) | Either::Right((Ok(stream), _)) => return Ok(stream),
        Either::Left((failed, proxied)) => (failed, proxied.await),
        Either::Right((failed, direct)) => (direct.await, failed),
    };
    let (direct, proxied) = match results {
        (Ok(stream), _) | (_, Ok(stream)) => return Ok(stream),
        (Err(direct), Err(proxied)) => (ConnectError::of(&direct), ConnectError::of(&proxied)),
    };
    // A failed handshake says more about the server than a failure to reach it.
    let kind = match direct.kind {
        ConnectErrorKind::Dial(_) => proxied.kind,
        kind => kind,
    };
    Err(io::Error::other(ConnectError { kind, message: format!("{direct}; {proxied}") }))
}

fn read_env(name: &str) -> String {
    let values = [name.to_owned(), name.to_lowercase()].map(env::var);
    values.into_iter().flatten().find(|value| !value.is_empty()).unwrap_or_default()
}

/// Returns the server's URI in the form that a `CONNECT` request needs.
fn tunnel_uri(host: &str, port: u16) -> Option<Uri> {
    let host = if host.contains(':') { format!("[{host}]") } else { host.to_owned() };
    format!("https://{host}:{port}").parse().ok()
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;
    use std::future::{pending, poll_fn};
    use std::task::Poll;

    use super::*;

    #[test]
    fn loopback_and_no_proxy_hosts_bypass_the_proxy() {
        let no_proxy = "a.test, *.b.test,c.test:2379,10.0.0.0/8,[fd00::1]:2379".to_owned();
        let for_https = "proxy.test:3128".to_owned();
        let rules = ProxyRules { for_https, no_proxy, ..ProxyRules::default() };
        let has_proxy = |host, port| rules.proxy_for(&Scheme::HTTPS, host, port).is_some();
        for host in [
            "localhost",
            "127.0.0.2",
            "::1",
            "x.a.test",
            "x.b.test",
            "c.test",
            "10.1.2.3",
            "fd00::1",
        ] {
            assert!(!has_proxy(host, 2379), "{host}");
        }
        assert!(
            has_proxy("c.test", 2380) && has_proxy("xa.test", 2379) && has_proxy("11.0.0.1", 1)
        );
        assert!(has_proxy("b.test", 2379));
        assert!(rules.proxy_for(&Scheme::HTTP, "b.test", 2379).is_none());
        let all = ProxyRules { no_proxy: "*".to_owned(), ..rules.clone() };
        assert!(all.proxy_for(&Scheme::HTTPS, "11.0.0.1", 1).is_none());
    }

    #[tokio::test(start_paused = true)]
    async fn the_proxy_is_used_only_if_the_direct_connection_fails_or_hangs() {
        let failure = |kind| ready(Err::<&str, _>(ConnectError::dial(kind, "failed".to_owned())));
        let refused = || failure(io::ErrorKind::ConnectionRefused);
        let direct = || ready(Ok("direct"));
        let proxied = || ready(Ok("proxied"));
        // This direct connection succeeds only after the proxy has failed.
        let has_failed = Cell::new(false);
        let slow =
            poll_fn(|_| if has_failed.get() { Poll::Ready(Ok("direct")) } else { Poll::Pending });
        let failing = async {
            has_failed.set(true);
            refused().await
        };
        assert_eq!(direct_or_proxied(direct(), proxied()).await.unwrap(), "direct");
        assert_eq!(direct_or_proxied(slow, failing).await.unwrap(), "direct");
        assert_eq!(direct_or_proxied(refused(), proxied()).await.unwrap(), "proxied");
        assert_eq!(direct_or_proxied(pending(), proxied()).await.unwrap(), "proxied");
        // A firewall that refuses direct connections does not show that the peer has exited.
        let error = direct_or_proxied(refused(), failure(io::ErrorKind::Other)).await.unwrap_err();
        assert!(!ConnectError::of(&error).is_refused());
        assert_ne!(error.kind(), io::ErrorKind::ConnectionRefused);
    }
}
