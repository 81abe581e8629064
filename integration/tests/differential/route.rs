//! The way by which requests reach etcdd.

use std::env;

use integration::{Relay, Server};

use crate::known::{self, Known};

/// The proxy shows the members in their list, and accepts messages as long as a member does.
const PROXY_FLAGS: [&str; 2] = ["--advertise-client-url=", "--max-send-bytes=2097152"];

/// The way of the requests of a script.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) enum Route {
    /// To the member.
    Direct,
    /// Through the gRPC proxy of etcdd.
    Proxy,
}

impl Route {
    /// The route to etcdd that the environment chooses.
    pub(crate) fn chosen() -> Self {
        let is_set = env::var_os("ETCDD_DIFFERENTIAL_PROXY").is_some_and(|value| value == "1");
        if is_set { Self::Proxy } else { Self::Direct }
    }

    /// The route to this server. A reference is always asked directly.
    pub(crate) fn to(server: &Server) -> Self {
        if server.is_etcdd() { Self::chosen() } else { Self::Direct }
    }

    /// The differences that this route adds.
    pub(crate) fn known(self) -> &'static [Known] {
        match self {
            Self::Direct => &[],
            Self::Proxy => &known::PROXY_AND_MEMBER,
        }
    }
}

/// Starts a proxy for the member at this URL.
pub(crate) fn start_proxy(url: &str) -> Relay {
    Relay::proxy(Server::under_test(), &[url.to_owned()], &PROXY_FLAGS)
}
