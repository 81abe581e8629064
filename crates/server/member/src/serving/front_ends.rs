//! Mounts the compiled-in front ends on the client port: gRPC, the JSON gateway, locks, the v2 API
//! and the web console.

use api::Api;
use port::{Access, Options, Port};

/// The service that handles connections to the client URLs.
#[cfg(feature = "front-grpc")]
pub(crate) type ClientPort = Port<grpc::Grpc>;

/// The service that handles connections to the client URLs.
#[cfg(not(feature = "front-grpc"))]
pub(crate) type ClientPort = Port<port::NoGrpc>;

/// The settings of the front ends.
pub(crate) struct FrontEnds {
    pub(crate) access: Access,
    pub(crate) options: Options,
    /// `--enable-grpc-gateway`
    pub(crate) has_gateway: bool,
    /// Whether the JSON gateway logs clients in by their certificates.
    pub(crate) has_certificate_logins: bool,
    /// `--enable-v2`
    pub(crate) has_v2: bool,
    /// `--enable-console`
    pub(crate) console: Option<ConsoleSettings>,
}

/// The member's settings that the web console needs.
#[cfg_attr(not(feature = "front-console"), expect(dead_code, reason = "the console is left out"))]
pub(crate) struct ConsoleSettings {
    pub(crate) name: String,
    pub(crate) requires_client_certs: bool,
    /// The advertised client URLs.
    pub(crate) client_urls: Vec<String>,
    pub(crate) host_whitelist: Vec<String>,
}

impl FrontEnds {
    /// Builds the client port. Also returns the API, extended with the lock service and the front
    /// ends' metrics.
    #[cfg_attr(
        not(all(feature = "front-console", feature = "front-gateway", feature = "front-v2")),
        expect(unused_variables, reason = "some settings are for front ends that are left out")
    )]
    pub(crate) fn mount(self, api: Api) -> (Api, ClientPort) {
        let Self { access, options, has_gateway, has_certificate_logins, has_v2, console } = self;
        #[cfg(feature = "front-locks")]
        let api = api.with_locks(concurrency::over);
        #[cfg(feature = "front-v2")]
        let v2 = has_v2.then(|| {
            tracing::info!("serving the v2 API at the client URLs");
            v2::V2::new(api.v2_store(), api.services(), &options)
        });

        // The gateway and the console call the gRPC service internally, even if the port does not
        // expose it.
        #[cfg(any(feature = "front-console", feature = "front-gateway", feature = "front-grpc"))]
        let rpcs = grpc::Grpc::new(api.services(), options);
        #[cfg(feature = "front-gateway")]
        let gateway = match gateway::Gateway::new(rpcs.clone()) {
            gateway if has_certificate_logins => gateway.with_certificate_logins(),
            gateway => gateway,
        };
        #[cfg(feature = "front-grpc")]
        let port = Port::new(rpcs.clone(), access);
        #[cfg(not(feature = "front-grpc"))]
        let port = Port::new(port::NoGrpc, access);
        #[cfg(feature = "front-gateway")]
        let port = if has_gateway { port.with_front_end(gateway) } else { port };
        #[cfg(feature = "front-console")]
        let console = console.map(|settings| (settings, rpcs.clone()));
        #[cfg(any(feature = "front-console", feature = "front-gateway", feature = "front-grpc"))]
        let api = api.with_metrics(move |metrics| rpcs.write_metrics(metrics));
        #[cfg(feature = "front-console")]
        let port = match console {
            Some((settings, rpcs)) => port.with_front_end(settings.into_console(rpcs, api.clone())),
            None => port,
        };
        #[cfg(feature = "front-v2")]
        let port = match v2 {
            Some(v2) => port.with_front_end(v2),
            None => port,
        };

        #[cfg(feature = "front-debug")]
        let port = port.with_router(vars_endpoint(api.clone()));
        #[cfg(feature = "profile")]
        let api = api.with_metrics(debug::write_allocator_metrics);

        let port = port.with_router(api.http());
        (api, port)
    }
}

#[cfg(feature = "front-console")]
impl ConsoleSettings {
    fn into_console(self, rpcs: grpc::Grpc, api: Api) -> console::Console {
        let Self { name, requires_client_certs, client_urls, host_whitelist } = self;
        tracing::info!("path" = "/console/", "serving the console at the client URLs");
        let certificates = if requires_client_certs {
            console::ClientCertificates::Required
        } else {
            console::ClientCertificates::Optional
        };
        let source = console::ConsoleSource::member(&name, api.services(), certificates)
            .with_etcdctl_flags(vec![format!("--endpoints={}", client_urls.join(","))])
            .with_metrics(move || {
                let api = api.clone();
                Box::pin(async move { api.metrics_text().await })
            });
        console::Console::new(rpcs, source, &[client_urls, host_whitelist].concat())
    }
}

#[cfg(feature = "front-debug")]
fn vars_endpoint(api: Api) -> axum::Router {
    debug::vars_router(config::secrets::command_line(), move || {
        let api = api.clone();
        async move { vec![("raft.status", api.raft_status().await)] }
    })
}
