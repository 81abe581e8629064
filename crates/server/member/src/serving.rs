//! A member's servers for its client URLs, metrics URLs and peer URLs.
//!
//! The client and metrics servers accept connections early in startup, so that health checks can
//! report what the member is waiting for. Their services are filled in later, through `OnceLock`s.

mod diagnostics;
mod front_ends;
pub(crate) mod log_lines;
mod member_api;
mod startup_status;

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use api::{Api, Logins};
use autopilot::{enrolment, presence};
use axum::{Extension, Router};
use budget::Holder;
use config::{Config, Error};
use host::MemberHandle;
use lifecycle::WaitReason;
use links::ConnectionSource;
use listen::{
    BoundAddresses, BoundSockets, ClientInfo, ConnectionThreads, Listeners, Options, PortSharing,
    RouterFactory,
};
use port::ServedRequests;
use services::{Connection, ConnectionBudget};
use tls::Acceptor;
use tokio::runtime::Handle as Runtime;
use tokio::sync::watch;
use tokio::task::JoinHandle;
use tracing::info;
use urls::Urls;

use self::diagnostics::MemberDiagnostics;
use self::front_ends::ClientPort;
use self::startup_status::StartupStatus;
use crate::autopilot_tasks::AutopilotTasks;
use crate::context::{MemberContext, PeerIo, PeerServices};
use crate::handle::Handle;

/// Creates an embedder's additional routes from the member's handle.
pub(crate) type RoutesFactory = Box<dyn FnOnce(&Handle) -> Router + Send>;

/// The client and metrics listeners of a member that is starting. Clients can already connect, and
/// wait until the member serves, as with etcd.
pub(crate) struct BoundListeners {
    logins: Logins,
    diagnostics: MemberDiagnostics,
    clients: Listeners,
    /// The listeners for `--listen-client-http-urls`.
    http: Option<Listeners>,
    metrics: Option<Listeners>,
}

/// The running servers of a member.
pub(crate) struct MemberServers {
    status: Option<StartupStatus>,
    /// The authentication settings and the embedder's routes. They are consumed when the API is
    /// created.
    api_inputs: parking_lot::Mutex<Option<(Logins, Option<RoutesFactory>)>>,
    diagnostics: MemberDiagnostics,
    /// The servers for the client URLs, each with its service. The first one serves gRPC.
    clients: Vec<(ServerTask, Arc<OnceLock<ClientPort>>)>,
    metrics: Option<(ServerTask, Arc<OnceLock<Router>>)>,
    peers: Option<ServerTask>,
    pub(crate) client_addresses: BoundAddresses,
    /// Empty until the peer URLs are served.
    pub(crate) peer_addresses: BoundAddresses,
}

/// A running server task, and the channel that stops it.
pub(crate) struct ServerTask {
    stop_signal: watch::Sender<bool>,
    task: JoinHandle<()>,
}

impl BoundListeners {
    /// Binds all URLs. Also returns the peer sockets, which are bound but not listening yet.
    pub(crate) async fn bind(config: &Config) -> Result<(Self, BoundSockets), Error> {
        let logins = member_api::load_auth_settings(config)?;
        let diagnostics = MemberDiagnostics::start(&config.diagnostics)?;
        let listen = async |urls: Option<&Urls>| -> Result<_, Error> {
            let Some(urls) = urls else { return Ok(None) };
            Ok(Some(BoundSockets::bind(urls, port_sharing(config)).await?.listen()?))
        };
        let peer_urls = &config.peers.listen_urls;
        let client_urls = &config.clients.listen_urls;
        info!("listen-peer-urls" = ?peer_urls.to_strings(), "configuring peer listeners");
        let peers = BoundSockets::bind(peer_urls, port_sharing(config)).await?;
        info!("listen-client-urls" = ?client_urls.to_strings(), "configuring client listeners");
        let clients = BoundSockets::bind(client_urls, port_sharing(config)).await?.listen()?;
        let http = listen(config.clients.http.listen_urls.as_ref()).await?;
        let metrics = listen(config.monitoring.listen_urls.as_ref()).await?;
        Ok((Self { logins, diagnostics, clients, http, metrics }, peers))
    }

    /// Starts accepting connections.
    pub(crate) fn serve(self, ctx: &MemberContext, routes: Option<RoutesFactory>) -> MemberServers {
        let Self { logins, diagnostics, clients, http, metrics } = self;
        let status = StartupStatus::new(ctx.config.peers.advertise_urls.to_strings());
        let serve = |listeners: Listeners| {
            serve_clients(listeners.with_startup_gate(status.for_clients()), ctx)
        };
        MemberServers {
            api_inputs: parking_lot::Mutex::new(Some((logins, routes))),
            diagnostics,
            client_addresses: clients.addresses().clone(),
            peer_addresses: BoundAddresses::default(),
            clients: [clients].into_iter().chain(http).map(serve).collect(),
            metrics: metrics
                .map(|metrics| serve_metrics(metrics.with_startup_gate(status.for_metrics()), ctx)),
            peers: None,
            status: Some(status),
        }
    }
}

impl MemberServers {
    /// Publishes what the member is waiting for. Passing `None` starts serving clients.
    pub(crate) fn set_wait_reason(&self, reason: Option<&WaitReason>) {
        self.status.iter().for_each(|status| status.set_reason(reason));
    }

    /// Creates the API of a running member, and starts serving the peer URLs and the metrics URLs.
    pub(crate) fn start_api_and_serve_peers(
        &mut self,
        (handle, autopilot_tasks, peer_runtime): (&MemberHandle, &AutopilotTasks, &Runtime),
        (peers, mut peer_services, workers): (BoundSockets, PeerServices, ConnectionThreads),
        ctx: &MemberContext,
    ) -> Result<Api, Error> {
        let (logins, routes) = self.api_inputs.get_mut().take().expect("the API is built once");
        let status = self.status.as_ref().expect("the servers are running");
        let channels = (self.clients[0].0.stop_signal.subscribe(), status.subscribe());
        let (api, port) = member_api::build_api(
            (handle, autopilot_tasks, peer_runtime),
            ctx,
            logins,
            &self.diagnostics,
            channels,
        );
        let port = port.with_router(
            routes.map_or_else(Router::new, |make_routes| make_routes(&Handle(handle.clone()))),
        );
        let kinds: &[ServedRequests] = match self.clients.len() {
            1 => &[ServedRequests::All],
            _ => &[ServedRequests::Grpc, ServedRequests::Http],
        };
        for ((_, service), kind) in self.clients.iter().zip(kinds) {
            service.get_or_init(|| port.serving_only(*kind));
        }
        peer_services.routes = peer_services
            .routes
            .merge(api.peer_router())
            .merge(presence::routes(&autopilot_tasks.pilot));
        let machine_dir = ctx.config.autopilot.machine_dir.as_ref();
        peer_services.enrollment_routes =
            machine_dir.map(|_| enrolment::routes(&autopilot_tasks.pilot));
        self.peer_addresses = peers.addresses();
        self.peers = Some(serve_peer_urls(peers, peer_services, workers, ctx)?);
        if let Some((_, router)) = &self.metrics {
            router.get_or_init(|| api.monitoring_router());
            for url in ctx.config.monitoring.listen_urls.iter().flat_map(Urls::iter) {
                info!("address" = %url, "serving metrics");
            }
        }
        status.mark_running();
        log_lines::peer_traffic(&ctx.config, &self.peer_addresses, "serving");
        Ok(api)
    }

    /// Stops accepting clients, and waits for in-flight requests to complete.
    pub(crate) async fn stop_clients(&mut self) {
        // This closes the connections that are still waiting for startup to finish.
        self.status = None;
        for (serving, _) in self.clients.drain(..) {
            serving.stop().await;
        }
    }

    pub(crate) async fn stop_peers(&mut self) {
        if let Some(peers) = self.peers.take() {
            peers.stop().await;
        }
    }

    /// Stops all servers, which frees their addresses.
    pub(crate) async fn stop(mut self) {
        self.stop_clients().await;
        self.stop_peers().await;
        if let Some((metrics, _)) = self.metrics {
            metrics.stop().await;
        }
        self.diagnostics.stop().await;
    }
}

/// Returns whether other processes may bind the member's ports (`--socket-reuse-port`).
pub(crate) fn port_sharing(config: &Config) -> PortSharing {
    if config.socket_reuse_port { PortSharing::Shared } else { PortSharing::Exclusive }
}

/// Starts the thread for peer traffic, and takes the UDP sockets, which belong to the transport.
pub(crate) fn start_peer_thread(
    peers: &mut BoundSockets,
) -> Result<(ConnectionThreads, PeerIo), Error> {
    let (workers, runtime) = ConnectionThreads::single("peers").map_err(|error| {
        Error::System(format!("the thread for peers cannot be started: {error}"))
    })?;
    Ok((workers, PeerIo { runtime, sockets: peers.take_udp() }))
}

/// Serves the peer URLs.
pub(crate) fn serve_peer_urls(
    peers: BoundSockets,
    peer_services: PeerServices,
    workers: ConnectionThreads,
    ctx: &MemberContext,
) -> Result<ServerTask, Error> {
    let stop = watch::Sender::new(false);
    let PeerServices { routes: transport_routes, tunnels, enrollment_routes: enrollment } =
        peer_services;
    let (routes, options) = peer_routes(transport_routes, enrollment, ctx.security.peers.clone());
    let serving = peers.listen()?.with_tunnels(tunnels).serve_routers(
        routes,
        workers,
        options,
        stop.subscribe(),
        // Peer streams never finish by themselves, so there is no point in draining them.
        Duration::ZERO,
    );
    Ok(ServerTask::spawn(stop, serving))
}

/// Starts a client server. The returned service must be set before the member admits clients.
fn serve_clients(
    listeners: Listeners,
    ctx: &MemberContext,
) -> (ServerTask, Arc<OnceLock<ClientPort>>) {
    let config = &ctx.config;
    let stop = watch::Sender::new(false);
    let service = Arc::new(OnceLock::<ClientPort>::new());
    let routes = Arc::clone(&service);
    let options = client_options(config, ctx.security.clients.clone());
    let service_for = move |ClientInfo { address, certificate, is_secure },
                            holder: Option<Holder>| {
        let mut connection = Connection::default();
        connection.address = address;
        connection.certificate = certificate;
        connection.is_secure = is_secure;
        connection.budget = holder.map(ConnectionBudget::within).unwrap_or_default();
        routes.get().expect("connections wait until it is set").for_connection(connection)
    };
    let stopping = stop.subscribe();
    let drain = config.request_timeout();
    let memory = ctx.memory.clone();
    // The default memory budget leaves memory unused: at least a third of the budget's size. Idle
    // connections may use most of that spare memory, so that a small container can serve thousands
    // of clients.
    let spare = config.cluster.memory_limit.map_or(memory.limit() / 4, |_| 0);
    let listeners = listeners
        .with_memory_budget(memory)
        .with_spare_memory(spare.try_into().unwrap_or(usize::MAX));
    #[cfg(feature = "front-grpc")]
    let serving = grpc::serve(listeners, Arc::new(service_for), options, stopping, drain);
    #[cfg(not(feature = "front-grpc"))]
    let serving =
        listeners.serve(service_for, ConnectionThreads::per_core(), options, stopping, drain);
    (ServerTask::spawn(stop, serving), service)
}

/// Starts the server for the metrics URLs. The returned router must be set once the member runs.
fn serve_metrics(listeners: Listeners, ctx: &MemberContext) -> (ServerTask, Arc<OnceLock<Router>>) {
    let service = Arc::new(OnceLock::<Router>::new());
    let stop = watch::Sender::new(false);
    let router = Arc::clone(&service);
    let stopping = stop.subscribe();
    let router = Arc::new(move |_| router.get().expect("connections wait until it is set").clone());
    let options = client_options(&ctx.config, ctx.security.metrics.clone());
    let serving = listeners.serve_routers(
        router,
        ConnectionThreads::per_core(),
        options,
        stopping,
        Duration::ZERO,
    );
    (ServerTask::spawn(stop, serving), service)
}

fn client_options(config: &Config, acceptor: Option<Acceptor>) -> Options {
    Options::clients(config.clients.concurrent_streams_max, config.clients.keepalive, acceptor)
}

impl ServerTask {
    fn spawn(
        stop: watch::Sender<bool>,
        serving: impl Future<Output = ()> + Send + 'static,
    ) -> Self {
        Self { stop_signal: stop, task: tokio::spawn(serving) }
    }

    pub(crate) async fn stop(mut self) {
        self.stop_signal.send_replace(true);
        drop((&mut self.task).await);
    }
}

impl Drop for ServerTask {
    fn drop(&mut self) {
        self.task.abort();
    }
}

/// Returns the options of a peer port, and a function that picks the router for each connection.
/// New machines request their certificates at the `enrollment` routes. If those are set, a machine
/// without a certificate may connect, but cannot reach any other route.
pub(crate) fn peer_routes(
    member_routes: Router,
    enrollment: Option<Router>,
    acceptor: Option<Acceptor>,
) -> (RouterFactory, Options) {
    let acceptor = acceptor.map(|acceptor| match enrollment {
        Some(_) => acceptor.with_guests(enrolment::ENROLMENT_ALPN),
        None => acceptor,
    });
    let routes = move |client: ClientInfo| {
        let source = match (client.certificate, client.address, &enrollment) {
            (Some(_), ..) => ConnectionSource::Certified,
            (None, _, Some(enrollment)) => return enrollment.clone(),
            (None, Some(address), None) => ConnectionSource::Address(address.ip()),
            (None, None, None) => ConnectionSource::UnixSocket,
        };
        member_routes.clone().layer(Extension(source))
    };
    (Arc::new(routes), Options::peers(acceptor))
}
