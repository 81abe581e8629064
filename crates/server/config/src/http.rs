//! The settings for clients that send HTTP requests instead of gRPC calls.

use std::collections::BTreeSet;

use urls::Urls;

use crate::RawSettings;
use crate::value::SettingValue;

/// Which HTTP requests of clients are answered, beside gRPC calls.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HttpConfig {
    /// `--listen-client-http-urls`, if any. The other client URLs then serve only gRPC calls.
    pub listen_urls: Option<Urls>,
    /// `--cors`: the origins whose web pages can read the answers; `*` for all.
    pub cors: BTreeSet<String>,
    /// `--host-whitelist`: the host names that are accepted in requests without TLS; `*` for all.
    pub host_whitelist: BTreeSet<String>,
    /// `--enable-grpc-gateway`: whether there is a JSON gateway.
    pub enable_grpc_gateway: bool,
}

impl HttpConfig {
    pub(crate) fn from_settings(settings: &RawSettings) -> Self {
        Self {
            listen_urls: settings.urls_if_any("listen-client-http-urls"),
            cors: match settings.value("cors") {
                SettingValue::Urls(urls) => urls.to_strings().into_iter().collect(),
                _ => parse_set("*"),
            },
            host_whitelist: parse_set(settings.text("host-whitelist")),
            // The default does not ask for a gateway that is not compiled in.
            enable_grpc_gateway: settings.bool("enable-grpc-gateway")
                && (cfg!(feature = "front-gateway")
                    || settings.is_set_explicitly("enable-grpc-gateway")),
        }
    }
}

/// The values of a list, without repetitions.
fn parse_set(text: &str) -> BTreeSet<String> {
    text.split(',').map(str::to_owned).collect()
}
