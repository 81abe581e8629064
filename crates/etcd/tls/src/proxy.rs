//! Selects an HTTP proxy from environment variables, following the rules of Go's gRPC client.

use std::env;
use std::net::IpAddr;

use http::Uri;
use hyper_util::client::proxy::matcher::{Intercept, Matcher};

/// The values of `HTTPS_PROXY` and `NO_PROXY`. They apply to both TLS and plaintext connections.
#[derive(Clone, Default)]
pub(crate) struct ProxyRules {
    proxy: String,
    no_proxy: String,
}

impl ProxyRules {
    pub(crate) fn from_env() -> Self {
        let read_env = |name: &str| {
            let values = [name.to_owned(), name.to_lowercase()].map(env::var);
            values.into_iter().flatten().find(|value| !value.is_empty()).unwrap_or_default()
        };
        Self { proxy: read_env("HTTPS_PROXY"), no_proxy: read_env("NO_PROXY") }
    }

    /// Returns the proxy to use for a server, if any. `localhost` and loopback addresses are never
    /// proxied.
    pub(crate) fn proxy_for(&self, host: &str, port: u16) -> Option<Intercept> {
        let is_loopback = host.parse::<IpAddr>().is_ok_and(|ip| ip.to_canonical().is_loopback());
        if self.proxy.is_empty() || is_loopback || host.eq_ignore_ascii_case("localhost") {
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
        let no_proxy: Vec<&str> = no_proxy.collect();
        if no_proxy.contains(&"*") {
            return None;
        }
        let matcher = Matcher::builder().https(self.proxy.clone()).no(no_proxy.join(","));
        matcher.build_lossy().intercept(&tunnel_uri(host, port)?)
    }
}

/// Omits the proxy URL, because it can contain a password.
impl std::fmt::Debug for ProxyRules {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("ProxyRules").finish_non_exhaustive()
    }
}

/// Returns the server's URI in the form that a `CONNECT` request needs.
pub(crate) fn tunnel_uri(host: &str, port: u16) -> Option<Uri> {
    let host = if host.contains(':') { format!("[{host}]") } else { host.to_owned() };
    format!("https://{host}:{port}").parse().ok()
}

#[cfg(test)]
mod tests {
    use super::ProxyRules;

    #[test]
    fn loopback_and_no_proxy_hosts_bypass_the_proxy() {
        let no_proxy = "a.test, *.b.test,c.test:2379,10.0.0.0/8,[fd00::1]:2379".to_owned();
        let rules = ProxyRules { proxy: "proxy.test:3128".to_owned(), no_proxy };
        let has_proxy = |host, port| rules.proxy_for(host, port).is_some();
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
        let all = ProxyRules { no_proxy: "*".to_owned(), ..rules.clone() };
        assert!(all.proxy_for("11.0.0.1", 1).is_none());
    }
}
