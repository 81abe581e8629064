//! The servers of a member: for clients, for metrics and for peers.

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
use host::Handle;
use lifecycle::WaitReason;
use links::ConnectionSource;
use listen::{BoundSockets, ClientInfo, ConnectionThreads, Listeners, Options, PortSharing};
use port::ServedRequests;
use services::{Connection, ConnectionBudget};
use tls::Acceptor;
use tokio::sync::watch;
use tokio::task::JoinHandle;
use tracing::info;
use urls::Urls;

use self::diagnostics::MemberDiagnostics;
use self::front_ends::ClientPort;
use self::startup_status::StartupStatus;
use crate::autopilot_tasks::AutopilotTasks;
use crate::plan::{MemberPlan, PeerIo, PeerServices};

/// Creates the additional routes from the member's handle.
pub(crate) type RoutesFactory = Box<dyn FnOnce(&Handle) -> Router + Send>;

/// The addresses of a member. Clients can connect from here on, and wait as they do with etcd.
pub(crate) struct BoundListeners {
    logins: Logins,
    diagnostics: MemberDiagnostics,
    clients: Listeners,
    /// `--listen-client-http-urls`
    http: Option<Listeners>,
    metrics: Option<Listeners>,
}

/// The servers of a member. They accept connections before it serves, to say what it waits for.
pub(crate) struct MemberServers {
    status: Option<StartupStatus>,
    /// What the API is made from, until the member runs.
    api_inputs: parking_lot::Mutex<Option<(Logins, Option<RoutesFactory>)>>,
    diagnostics: MemberDiagnostics,
    /// The servers for the client URLs, and their services. The first one has the calls.
    clients: Vec<(ServerTask, Arc<OnceLock<ClientPort>>)>,
    metrics: Option<(ServerTask, Arc<OnceLock<Router>>)>,
    peers: Option<ServerTask>,
}

/// A running server, and the channel that stops it.
pub(crate) struct ServerTask {
    stop_signal: watch::Sender<bool>,
    task: JoinHandle<()>,
}

impl BoundListeners {
    /// Binds all URLs. Also returns the peer URLs, which do not listen yet.
    pub(crate) async fn bind(config: &Config) -> Result<(Self, BoundSockets), Error> {
        let logins = member_api::load_logins(config)?;
        let diagnostics = MemberDiagnostics::start(&config.diagnostics)?;
        let listen = async |urls: Option<&Urls>| -> Result<_, Error> {
            let Some(urls) = urls else { return Ok(None) };
            Ok(Some(BoundSockets::bind(urls, port_sharing(config)).await?.listen()?))
        };
        let (peer_urls, client_urls) = (&config.listen_peer_urls, &config.listen_client_urls);
        info!("listen-peer-urls" = ?peer_urls.to_strings(), "configuring peer listeners");
        let peers = BoundSockets::bind(peer_urls, port_sharing(config)).await?;
        info!("listen-client-urls" = ?client_urls.to_strings(), "configuring client listeners");
        let clients = BoundSockets::bind(client_urls, port_sharing(config)).await?.listen()?;
        let http = listen(config.http.listen_urls.as_ref()).await?;
        let metrics = listen(config.listen_metrics_urls.as_ref()).await?;
        Ok((Self { logins, diagnostics, clients, http, metrics }, peers))
    }

    /// Starts to accept connections.
    pub(crate) fn serve(self, plan: &MemberPlan, routes: Option<RoutesFactory>) -> MemberServers {
        let Self { logins, diagnostics, clients, http, metrics } = self;
        let status = StartupStatus::new(plan.config.advertise_peer_urls.to_strings());
        let serve = |listening: Listeners| {
            serve_clients(listening.with_startup_gate(status.for_clients()), plan)
        };
        MemberServers {
            api_inputs: parking_lot::Mutex::new(Some((logins, routes))),
            diagnostics,
            clients: [clients].into_iter().chain(http).map(serve).collect(),
            metrics: metrics.map(|metrics| {
                serve_metrics(metrics.with_startup_gate(status.for_metrics()), plan)
            }),
            peers: None,
            status: Some(status),
        }
    }
}

impl MemberServers {
    /// Shows what the member waits for. With `None`, it serves clients from here on.
    pub(crate) fn set_wait_reason(&self, wait: Option<&WaitReason>) {
        self.status.iter().for_each(|status| status.set_reason(wait));
    }

    /// Makes the API of a running member, and serves the peer URLs and the metrics URLs.
    pub(crate) fn serve_peers(
        &mut self,
        (handle, autopilot_tasks): (&Handle, &AutopilotTasks),
        (peers, mut peer_services, workers): (BoundSockets, PeerServices, ConnectionThreads),
        plan: &MemberPlan,
    ) -> Result<Api, Error> {
        let (logins, routes) = self.api_inputs.get_mut().take().expect("the API is made once");
        let status = self.status.as_ref().expect("the servers run");
        let channels = (self.clients[0].0.stop_signal.subscribe(), status.subscribe());
        let (api, port) = member_api::build_api(
            (handle, autopilot_tasks),
            plan,
            logins,
            &self.diagnostics,
            channels,
        );
        let port =
            port.with_router(routes.map_or_else(Router::new, |make_routes| make_routes(handle)));
        let kinds: &[ServedRequests] = match self.clients.len() {
            1 => &[ServedRequests::All],
            _ => &[ServedRequests::Grpc, ServedRequests::Http],
        };
        for ((_, service), kind) in self.clients.iter().zip(kinds) {
            service.get_or_init(|| port.serving_only(*kind));
        }
        peer_services.routes =
            peer_services.routes.merge(api.peers()).merge(presence::routes(&autopilot_tasks.pilot));
        let machine_dir = plan.config.cluster.autopilot.machine_dir.as_ref();
        peer_services.enrollment_routes =
            machine_dir.map(|_| enrolment::routes(&autopilot_tasks.pilot));
        self.peers = Some(serve_peers(peers, peer_services, workers, plan)?);
        if let Some((_, router)) = &self.metrics {
            router.get_or_init(|| api.checks());
            for url in plan.config.listen_metrics_urls.iter().flat_map(Urls::iter) {
                info!("address" = %url, "serving metrics");
            }
        }
        status.mark_running();
        Ok(api)
    }

    /// Answers the requests in progress, and accepts no further clients.
    pub(crate) async fn stop_clients(&mut self) {
        // This closes the connections that still wait.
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

    /// Ends all servers. Their addresses are free afterwards.
    pub(crate) async fn stop(mut self) {
        self.stop_clients().await;
        self.stop_peers().await;
        if let Some((metrics, _)) = self.metrics {
            metrics.stop().await;
        }
        self.diagnostics.stop().await;
    }
}

/// Whether other processes may bind the member's ports.
pub(crate) fn port_sharing(config: &Config) -> PortSharing {
    if config.socket_reuse_port { PortSharing::Shared } else { PortSharing::Exclusive }
}

/// Starts the thread for peers, and takes the sockets that belong to the transport.
pub(crate) fn start_peer_thread(
    peers: &mut BoundSockets,
) -> Result<(ConnectionThreads, PeerIo), Error> {
    let (workers, runtime) = ConnectionThreads::single("peers").map_err(|error| {
        Error::System(format!("the thread for peers cannot be started: {error}"))
    })?;
    Ok((workers, PeerIo { runtime, sockets: peers.take_udp() }))
}

/// Serves the peer URLs.
pub(crate) fn serve_peers(
    peers: BoundSockets,
    peer_services: PeerServices,
    workers: ConnectionThreads,
    plan: &MemberPlan,
) -> Result<ServerTask, Error> {
    let stop = watch::Sender::new(false);
    let PeerServices { routes: served, tunnels, enrollment_routes: enrollment } = peer_services;
    let (routes, options) = peer_routes(served, enrollment, plan.security.peers.clone());
    let serving = peers.listen()?.with_tunnels(tunnels).serve(
        routes,
        workers,
        options,
        stop.subscribe(),
        // Streams to peers never end by themselves, so there is no point in waiting for them.
        Duration::ZERO,
    );
    Ok(ServerTask::spawn(stop, serving))
}

/// Serves clients with the service that is set before the member lets them in.
fn serve_clients(
    listening: Listeners,
    plan: &MemberPlan,
) -> (ServerTask, Arc<OnceLock<ClientPort>>) {
    let (config, stop) = (&plan.config, watch::Sender::new(false));
    let service = Arc::new(OnceLock::<ClientPort>::new());
    let routes = Arc::clone(&service);
    let options = client_options(config, plan.security.clients.clone());
    let service_for = move |ClientInfo { address, certificate, is_secure },
                            holder: Option<Holder>| {
        let mut connection = Connection::default();
        connection.address = address;
        connection.certificate = certificate;
        connection.is_secure = is_secure;
        connection.budget = holder.map(ConnectionBudget::within).unwrap_or_default();
        routes.get().expect("connections wait until it is set").for_connection(connection)
    };
    let (stopping, drain) = (stop.subscribe(), config.request_timeout());
    let memory = plan.resources.memory.clone();
    // The default limit leaves at least a third of itself unused. Idle connections may take most of
    // that, so that a small container serves thousands of clients.
    let spare = config.cluster.memory_limit.map_or(memory.limit() / 4, |_| 0);
    let listening = listening
        .with_memory_budget(memory)
        .with_spare_memory(spare.try_into().unwrap_or(usize::MAX));
    let serving = listening.serve_with_holders(
        service_for,
        ConnectionThreads::per_core(),
        options,
        stopping,
        drain,
    );
    (ServerTask::spawn(stop, serving), service)
}

/// Serves the metrics URLs with the pages that are set when the member runs.
fn serve_metrics(listening: Listeners, plan: &MemberPlan) -> (ServerTask, Arc<OnceLock<Router>>) {
    let (service, stop) = (Arc::new(OnceLock::<Router>::new()), watch::Sender::new(false));
    let (router, stopping) = (Arc::clone(&service), stop.subscribe());
    let router = move |_| router.get().expect("connections wait until it is set").clone();
    let options = client_options(&plan.config, plan.security.metrics.clone());
    let serving =
        listening.serve(router, ConnectionThreads::per_core(), options, stopping, Duration::ZERO);
    (ServerTask::spawn(stop, serving), service)
}

fn client_options(config: &Config, acceptor: Option<Acceptor>) -> Options {
    Options::clients(config.concurrent_streams_max, config.keepalive, acceptor)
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

/// Lets a peer port accept guests, if there are pages for them. They reach no other page.
pub(crate) fn peer_routes(
    served: Router,
    enrollment: Option<Router>,
    acceptor: Option<Acceptor>,
) -> (impl Fn(ClientInfo) -> Router + Clone, Options) {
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
        served.clone().layer(Extension(source))
    };
    (routes, Options::peers(acceptor))
}
