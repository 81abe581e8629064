//! Puts the front ends that are compiled in before a member's API.

use api::Api;
use port::{Access, Options, Port};

use crate::Config;

/// The service of the client URLs.
#[cfg(feature = "front-grpc")]
pub(crate) type ClientPort = Port<grpc::Grpc>;

/// The service of the client URLs.
#[cfg(not(feature = "front-grpc"))]
pub(crate) type ClientPort = Port<port::NoCalls>;

/// The settings of the front ends.
pub(crate) struct FrontEnds<'a> {
    pub(crate) access: Access,
    pub(crate) options: Options,
    pub(crate) config: &'a Config,
}

impl FrontEnds<'_> {
    /// The API with the locks and the metrics of the front ends, and the port that serves it.
    #[cfg_attr(
        not(any(feature = "front-console", feature = "front-gateway", feature = "front-v2")),
        expect(unused_variables, reason = "some settings are for front ends that are left out")
    )]
    pub(crate) fn serve(self, api: Api) -> (Api, ClientPort) {
        let Self { access, options, config } = self;
        #[cfg(feature = "front-locks")]
        let api = api.with_locks(concurrency::over);
        #[cfg(feature = "front-v2")]
        let v2 = config.cluster.enable_v2.then(|| {
            tracing::info!("serving the v2 API at the client URLs");
            v2::V2::new(api.v2_store(), api.services(), &options)
        });

        // The gateway and the console make gRPC calls, even if the port does not offer them.
        #[cfg(any(feature = "front-console", feature = "front-gateway", feature = "front-grpc"))]
        let calls = grpc::Grpc::new(api.services(), options);
        #[cfg(feature = "front-grpc")]
        let port = Port::new(calls.clone(), access);
        #[cfg(not(feature = "front-grpc"))]
        let port = Port::new(port::NoCalls, access);
        #[cfg(feature = "front-gateway")]
        let port = if config.http.enable_grpc_gateway {
            port.with(gateway::Gateway::new(calls.clone()))
        } else {
            port
        };
        #[cfg(feature = "front-console")]
        let console_calls = config.cluster.enable_console.then(|| calls.clone());
        #[cfg(any(feature = "front-console", feature = "front-gateway", feature = "front-grpc"))]
        let api = api.with_metrics(move |page| calls.show(page));
        #[cfg(feature = "front-console")]
        let port = match console_calls {
            Some(calls) => port.with(console_of(calls, api.clone(), config)),
            None => port,
        };
        #[cfg(feature = "front-v2")]
        let port = match v2 {
            Some(v2) => port.with(v2),
            None => port,
        };

        #[cfg(feature = "front-debug")]
        let port = port.with_router(vars_page(api.clone()));
        #[cfg(feature = "profile")]
        let api = api.with_metrics(debug::show_allocations);

        let port = port.with_router(api.pages());
        (api, port)
    }
}

#[cfg(feature = "front-console")]
fn console_of(calls: grpc::Grpc, api: Api, config: &Config) -> console::Console {
    tracing::info!("path" = "/console/", "serving the console at the client URLs");
    let certificates = if config.client_tls.asks_clients || config.client_tls.trusted.is_some() {
        console::ClientCertificates::Required
    } else {
        console::ClientCertificates::Optional
    };
    let mut hosts = config.advertise_client_urls.to_strings();
    let endpoints = format!("--endpoints={}", hosts.join(","));
    hosts.extend(config.http.host_whitelist.iter().cloned());
    let source = console::Source::member(&config.name, api.services(), certificates)
        .with_etcdctl_flags(vec![endpoints])
        .with_metrics(move || {
            let api = api.clone();
            Box::pin(async move { api.metrics_text().await })
        });
    console::Console::new(calls, source, &hosts)
}

#[cfg(feature = "front-debug")]
fn vars_page(api: Api) -> axum::Router {
    debug::vars_page(api::secrets::command_line(), move || {
        let api = api.clone();
        async move { vec![("raft.status", api.raft_status().await)] }
    })
}
