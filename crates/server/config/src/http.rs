//! The settings for clients that send HTTP requests instead of gRPC calls.

use std::collections::BTreeSet;

use urls::Urls;

use crate::RawSettings;
use crate::value::SettingValue;

/// The settings for the HTTP endpoints that are served to clients in addition to gRPC.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HttpConfig {
    /// `--listen-client-http-urls`, if any. The other client URLs then serve only gRPC calls.
    pub listen_urls: Option<Urls>,
    /// `--cors`: the other origins whose web pages may send requests; `*` for all.
    pub cors: BTreeSet<String>,
    /// `--host-whitelist`: the host names that are accepted in requests without TLS; `*` for all.
    pub host_whitelist: BTreeSet<String>,
    /// `--enable-grpc-gateway`: whether the JSON gateway is served.
    pub enable_grpc_gateway: bool,
    /// An explicit `--hide-tenant-metrics=false`: `/metrics` names users and prefixes without a
    /// login, even while authentication is enabled.
    pub has_public_tenant_metrics: bool,
}

impl HttpConfig {
    pub(crate) fn from_settings(settings: &RawSettings) -> Self {
        Self {
            listen_urls: settings.urls_if_any("listen-client-http-urls"),
            cors: match settings.value("cors") {
                SettingValue::Urls(urls) => urls.to_strings().into_iter().collect(),
                SettingValue::Text(text) if text == "*" => parse_set(text),
                _ => BTreeSet::new(),
            },
            host_whitelist: parse_set(settings.text("host-whitelist")),
            // The gateway is enabled by default only if it is compiled in.
            enable_grpc_gateway: settings.bool("enable-grpc-gateway")
                && (cfg!(feature = "front-gateway")
                    || settings.is_set_explicitly("enable-grpc-gateway")),
            has_public_tenant_metrics: settings.is_set_explicitly("hide-tenant-metrics")
                && !settings.bool("hide-tenant-metrics"),
        }
    }
}

/// Splits a comma-separated list, and removes duplicates.
fn parse_set(text: &str) -> BTreeSet<String> {
    text.split(',').map(str::to_owned).collect()
}
