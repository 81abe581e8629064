//! The servers of a member: for clients, for metrics and for peers.

mod diagnostics;
mod front_ends;
pub(crate) mod log_lines;
mod member_api;
mod waiting;

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use api::{Api, Logins};
use autopilot::{enrolment, presence};
use axum::{Extension, Router};
use budget::Holder;
use config::{Config, Error};
use host::Handle;
use lifecycle::Wait;
use links::ConnectionSource;
use listen::{Bound, Client, Listening, Options, Ports, Workers};
use port::ServedRequests;
use services::{Connection, ConnectionBudget};
use tls::Acceptor;
use tokio::sync::watch;
use tokio::task::JoinHandle;
use tracing::info;
use urls::Urls;

use self::diagnostics::Diagnostics;
use self::front_ends::ClientPort;
use self::waiting::Waiting;
use crate::autopilot_tasks::AutopilotTasks;
use crate::plan::{AmongPeers, PeerServices, Plan};

/// Creates the additional routes from the member's handle.
pub(crate) type Routes = Box<dyn FnOnce(&Handle) -> Router + Send>;

/// The addresses of a member. Clients can connect from here on, and wait as they do with etcd.
pub(crate) struct Addresses {
    logins: Logins,
    diagnostics: Diagnostics,
    clients: Listening,
    /// `--listen-client-http-urls`
    pages: Option<Listening>,
    checks: Option<Listening>,
}

/// The servers of a member. They accept connections before it serves, to say what it waits for.
pub(crate) struct Servers {
    waiting: Option<Waiting>,
    /// What the API is made from, until the member runs.
    unused: parking_lot::Mutex<Option<(Logins, Option<Routes>)>>,
    diagnostics: Diagnostics,
    /// The servers for the client URLs, and their services. The first one has the calls.
    clients: Vec<(Serving, Arc<OnceLock<ClientPort>>)>,
    checks: Option<(Serving, Arc<OnceLock<Router>>)>,
    peers: Option<Serving>,
}

/// A running server, and the channel that stops it.
pub(crate) struct Serving {
    stop: watch::Sender<bool>,
    done: JoinHandle<()>,
}

impl Addresses {
    /// Binds all URLs. Also returns the peer URLs, which do not listen yet.
    pub(crate) async fn bind(config: &Config) -> Result<(Self, Bound), Error> {
        let logins = member_api::logins(config)?;
        let diagnostics = Diagnostics::start(&config.diagnostics)?;
        let listen = async |urls: Option<&Urls>| -> Result<_, Error> {
            let Some(urls) = urls else { return Ok(None) };
            Ok(Some(Bound::bind(urls, ports(config)).await?.listen()?))
        };
        let (peer_urls, client_urls) = (&config.listen_peer_urls, &config.listen_client_urls);
        info!("listen-peer-urls" = ?peer_urls.to_strings(), "configuring peer listeners");
        let peers = Bound::bind(peer_urls, ports(config)).await?;
        info!("listen-client-urls" = ?client_urls.to_strings(), "configuring client listeners");
        let clients = Bound::bind(client_urls, ports(config)).await?.listen()?;
        let pages = listen(config.http.listen_urls.as_ref()).await?;
        let checks = listen(config.listen_metrics_urls.as_ref()).await?;
        Ok((Self { logins, diagnostics, clients, pages, checks }, peers))
    }

    /// Starts to accept connections.
    pub(crate) fn serve(self, plan: &Plan, routes: Option<Routes>) -> Servers {
        let Self { logins, diagnostics, clients, pages, checks } = self;
        let waiting = Waiting::new(plan.config.advertise_peer_urls.to_strings());
        let serve =
            |listening: Listening| serve_clients(listening.starting(waiting.for_clients()), plan);
        Servers {
            unused: parking_lot::Mutex::new(Some((logins, routes))),
            diagnostics,
            clients: [clients].into_iter().chain(pages).map(serve).collect(),
            checks: checks.map(|checks| serve_checks(checks.starting(waiting.for_metrics()), plan)),
            peers: None,
            waiting: Some(waiting),
        }
    }
}

impl Servers {
    /// Shows what the member waits for. With `None`, it serves clients from here on.
    pub(crate) fn show(&self, wait: Option<&Wait>) {
        self.waiting.iter().for_each(|waiting| waiting.show(wait));
    }

    /// Makes the API of a running member, and serves the peer URLs and the metrics URLs.
    pub(crate) fn serve_peers(
        &mut self,
        (handle, autopilot_tasks): (&Handle, &AutopilotTasks),
        (peers, mut peer_services, workers): (Bound, PeerServices, Workers),
        plan: &Plan,
    ) -> Result<Api, Error> {
        let (logins, routes) = self.unused.get_mut().take().expect("the API is made once");
        let waiting = self.waiting.as_ref().expect("the servers run");
        let channels = (self.clients[0].0.stop.subscribe(), waiting.watch());
        let (api, port) = member_api::api_of(
            (handle, autopilot_tasks),
            plan,
            logins,
            &self.diagnostics,
            channels,
        );
        let port = port.with_router(routes.map_or_else(Router::new, |make| make(handle)));
        let offers: &[ServedRequests] = match self.clients.len() {
            1 => &[ServedRequests::All],
            _ => &[ServedRequests::Calls, ServedRequests::Pages],
        };
        for ((_, service), offer) in self.clients.iter().zip(offers) {
            service.get_or_init(|| port.offering(*offer));
        }
        peer_services.served =
            peer_services.served.merge(api.peers()).merge(presence::pages(&autopilot_tasks.pilot));
        let machine_dir = plan.config.cluster.autopilot.machine_dir.as_ref();
        peer_services.for_guests = machine_dir.map(|_| enrolment::pages(&autopilot_tasks.pilot));
        self.peers = Some(serve_peers(peers, peer_services, workers, plan)?);
        if let Some((_, pages)) = &self.checks {
            pages.get_or_init(|| api.checks());
            for url in plan.config.listen_metrics_urls.iter().flat_map(Urls::iter) {
                info!("address" = %url, "serving metrics");
            }
        }
        waiting.run();
        Ok(api)
    }

    /// Answers the requests in progress, and accepts no further clients.
    pub(crate) async fn end_clients(&mut self) {
        // This closes the connections that still wait.
        self.waiting = None;
        for (serving, _) in self.clients.drain(..) {
            serving.end().await;
        }
    }

    pub(crate) async fn end_peers(&mut self) {
        if let Some(peers) = self.peers.take() {
            peers.end().await;
        }
    }

    /// Ends all servers. Their addresses are free afterwards.
    pub(crate) async fn end(mut self) {
        self.end_clients().await;
        self.end_peers().await;
        if let Some((checks, _)) = self.checks {
            checks.end().await;
        }
        self.diagnostics.stop().await;
    }
}

/// Whether other processes may bind the member's ports.
pub(crate) fn ports(config: &Config) -> Ports {
    if config.socket_reuse_port { Ports::Shared } else { Ports::Exclusive }
}

/// Starts the thread for peers, and takes the sockets that belong to the transport.
pub(crate) fn among_peers(peers: &mut Bound) -> Result<(Workers, AmongPeers), Error> {
    let (workers, runtime) = Workers::thread("peers").map_err(|error| {
        Error::System(format!("the thread for peers cannot be started: {error}"))
    })?;
    Ok((workers, AmongPeers { runtime, sockets: peers.take_udp() }))
}

/// Serves the peer URLs.
pub(crate) fn serve_peers(
    peers: Bound,
    peer_services: PeerServices,
    workers: Workers,
    plan: &Plan,
) -> Result<Serving, Error> {
    let stop = watch::Sender::new(false);
    let PeerServices { served, visitors, for_guests } = peer_services;
    let (routes, options) = with_guests(served, for_guests, plan.security.peers.clone());
    let serving = peers.listen()?.and(visitors).serve(
        routes,
        workers,
        options,
        stop.subscribe(),
        // Streams to peers never end by themselves, so there is no point in waiting for them.
        Duration::ZERO,
    );
    Ok(Serving::begin(stop, serving))
}

/// Serves clients with the service that is set before the member lets them in.
fn serve_clients(listening: Listening, plan: &Plan) -> (Serving, Arc<OnceLock<ClientPort>>) {
    let (config, stop) = (&plan.config, watch::Sender::new(false));
    let service = Arc::new(OnceLock::<ClientPort>::new());
    let routes = Arc::clone(&service);
    let options = clients_options(config, plan.security.clients.clone());
    let answers = move |Client { address, certificate, is_secure }, holder: Option<Holder>| {
        let mut connection = Connection::default();
        connection.address = address;
        connection.certificate = certificate;
        connection.is_secure = is_secure;
        connection.budget = holder.map(ConnectionBudget::within).unwrap_or_default();
        routes.get().expect("connections wait until it is set").on(connection)
    };
    let (told, drain) = (stop.subscribe(), config.request_timeout());
    let memory = plan.resources.memory.clone();
    // The default limit leaves at least a third of itself unused. Idle connections may take most of
    // that, so that a small container serves thousands of clients.
    let spare = config.cluster.memory_limit.map_or(memory.limit() / 4, |_| 0);
    let listening = listening.within(memory).with_spare(spare.try_into().unwrap_or(usize::MAX));
    let serving = listening.serve_with_holders(answers, Workers::threads(), options, told, drain);
    (Serving::begin(stop, serving), service)
}

/// Serves the metrics URLs with the pages that are set when the member runs.
fn serve_checks(listening: Listening, plan: &Plan) -> (Serving, Arc<OnceLock<Router>>) {
    let (service, stop) = (Arc::new(OnceLock::<Router>::new()), watch::Sender::new(false));
    let (pages, told) = (Arc::clone(&service), stop.subscribe());
    let pages = move |_| pages.get().expect("connections wait until it is set").clone();
    let options = clients_options(&plan.config, plan.security.metrics.clone());
    let serving = listening.serve(pages, Workers::threads(), options, told, Duration::ZERO);
    (Serving::begin(stop, serving), service)
}

fn clients_options(config: &Config, acceptor: Option<Acceptor>) -> Options {
    Options::clients(config.concurrent_streams_max, config.keepalive, acceptor)
}

impl Serving {
    fn begin(
        stop: watch::Sender<bool>,
        serving: impl Future<Output = ()> + Send + 'static,
    ) -> Self {
        Self { stop, done: tokio::spawn(serving) }
    }

    pub(crate) async fn end(mut self) {
        self.stop.send_replace(true);
        drop((&mut self.done).await);
    }
}

impl Drop for Serving {
    fn drop(&mut self) {
        self.done.abort();
    }
}

/// Lets a peer port accept guests, if there are pages for them. They reach no other page.
pub(crate) fn with_guests(
    served: Router,
    for_guests: Option<Router>,
    acceptor: Option<Acceptor>,
) -> (impl Fn(Client) -> Router + Clone, Options) {
    let acceptor = acceptor.map(|acceptor| match for_guests {
        Some(_) => acceptor.with_guests(enrolment::GUEST_PROTOCOL),
        None => acceptor,
    });
    let routes = move |client: Client| {
        let source = match (client.certificate, client.address, &for_guests) {
            (Some(_), ..) => ConnectionSource::Certified,
            (None, _, Some(for_guests)) => return for_guests.clone(),
            (None, Some(address), None) => ConnectionSource::Address(address.ip()),
            (None, None, None) => ConnectionSource::UnixSocket,
        };
        served.clone().layer(Extension(source))
    };
    (routes, Options::peers(acceptor))
}
