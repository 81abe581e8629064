//! A running member.

use std::sync::Arc;
use std::time::Duration;

use api::{Api, Logins, ProgramInfo};
use axum::Router;
use budget::Holder;
use datadir::DataDir;
use host::{Ending, Handle};
use identity::{AuthToken, Passwords};
use listen::{Bound, Client, Listening, Options, Ports, Workers, for_all_clients};
use port::{Access, MetricsLevel, ServedRequests};
use proto::ApplyRule;
use services::{Connection, ConnectionBudget, Services};
use tls::Acceptor;
use tokio::sync::watch;
use tokio::task::{JoinHandle, JoinSet};
use tokio::time::sleep;
use tracing::{info, warn};
use units::NodeId;
use urls::Urls;

use crate::ask::Expected;
use crate::assemble::{AmongPeers, Carried, Plan};
use crate::assembly::Settled;
use crate::build_info::GO_VERSION;
use crate::diagnostics::Diagnostics;
use crate::front_ends::{ClientPort, ConsoleSettings, FrontEnds};
use crate::parts::ChosenParts;
use crate::security::Security;
use crate::start::{Begun, begin, blocking};
use crate::{Assembly, Config, Error, adoption, ask, corruption, repair, survey};

/// etcd warns of higher limits than these, and operators search their logs for its lines.
const RECOMMENDED_REQUEST_BYTES: usize = 10 << 20;
const RECOMMENDED_QUOTA_BYTES: u64 = 8 << 30;

/// The pause before a member that starts repeats a read. A member with a full disk is refused at
/// once.
const JOIN_PAUSE: Duration = Duration::from_millis(100);

/// A running member. It serves its peers from the start, and its clients after it has joined its
/// cluster. If it is dropped before [`stop`](Self::stop) is called, it ends as if its process was
/// killed.
pub struct Member {
    plan: Arc<Plan>,
    handle: Handle,
    api: Api,
    clients: Serving,
    /// The server for `--listen-client-http-urls`, if there are any.
    pages: Option<Serving>,
    /// The server for the metrics URLs, if there are any.
    checks: Option<Serving>,
    peers: Serving,
    diagnostics: Diagnostics,
    /// Waits until the data directory may get its placeholder.
    _placeholder: JoinSet<()>,
}

/// A running server, and the channel that stops it.
pub(crate) struct Serving {
    stop: watch::Sender<bool>,
    done: JoinHandle<()>,
}

impl Member {
    /// Starts a member as the program does; see [`Assembly::start`].
    ///
    /// # Errors
    ///
    /// Every error that prevents the start. The member has not changed any data of other programs.
    pub async fn start(config: Config) -> Result<Self, Error> {
        Assembly::usual().start(config).await
    }

    pub(crate) async fn assemble(settled: Settled) -> Result<Self, Error> {
        let Settled { config, chosen, routes, restart, release } = settled;
        let logins = logins(&config)?;
        let diagnostics = Diagnostics::start(&config.diagnostics)?;
        let ports = if config.socket_reuse_port { Ports::Shared } else { Ports::Exclusive };
        let (peers, clients) = bind(&config, ports).await?;
        let pages = bind_if_any(config.http.listen_urls.as_ref(), ports).await?;
        let pages = pages.map(Bound::listen).transpose()?;
        let checks = bind_if_any(config.listen_metrics_urls.as_ref(), ports).await?;
        let mut peers = adoption::convert(&config, &chosen, peers, ports).await?;
        let data = repair::inspect(&config, &chosen)?;
        introduce(&config, &chosen, &data, release);
        let security = Security::open(&config, &*chosen.transport)?;
        let plan = Arc::new(Plan::new(config, data, chosen, security, restart));
        let config = &plan.config;
        let is_repaired = plan.needs_repair();
        if is_repaired {
            repair::run(&plan, peers).await?;
            peers = Bound::bind(&config.listen_peer_urls, ports).await?;
        }
        let note = |error: &Error| plan.note_damage(error);
        let begun = begin(&plan).await.inspect_err(note)?;
        plan.note_whether_restored(&begun.log);
        let (identity, is_restarted) = (begun.log.identity, begun.is_restarted);
        let (workers, among_peers) = among_peers(&mut peers)?;
        let (handle, mut carried, workers) = start(&plan, begun, among_peers, workers).await?;
        // A new member has no data, and a majority has just confirmed a repaired one.
        let is_checked = config.initial_corrupt_check && is_restarted && !is_repaired;
        let was_open = is_open(&handle);
        if was_open {
            adoption::write_placeholder(&plan).await;
        } else if is_checked && plan.chosen.journal.is_none() {
            corruption::check(&handle).await.inspect_err(note)?;
        }
        let stop = watch::Sender::new(false);
        let (api, port) = api_of(&handle, &plan, release, logins, &diagnostics, stop.subscribe());
        let port = port.with_router(routes.map_or_else(Router::new, |make| make(&handle)));
        carried.served = carried.served.merge(api.peers());
        let peers = serve_peers(peers, carried, workers, &plan)?;
        let checks = checks.map(|bound| serve_checks(bound, &api, &plan)).transpose()?;
        announce_peers(config, identity.node);

        joined(&plan, &handle).await.inspect_err(note)?;
        if was_open || is_open(&handle) {
            check_beside_etcd(&plan, &handle).await?;
        } else if is_checked && plan.chosen.journal.is_some() {
            // The members in its own state may have been gone before it joined.
            corruption::check(&handle).await.inspect_err(note)?;
        }
        let _placeholder = adoption::keep_etcd_out(&plan, &handle).await;
        announce_membership(&plan, &handle);
        let offer = if pages.is_some() { ServedRequests::Calls } else { ServedRequests::All };
        let clients = serve_clients(clients, port.offering(offer), &plan, stop);
        let pages = pages.map(|pages| {
            let stop = watch::Sender::new(false);
            serve_clients(pages, port.offering(ServedRequests::Pages), &plan, stop)
        });
        info!("ready to serve client requests");
        announce(config);
        Ok(Self { plan, handle, api, clients, pages, checks, peers, diagnostics, _placeholder })
    }

    /// The interface for programs that embed the member: propose, read, watch, and query its state.
    #[must_use]
    pub fn handle(&self) -> &Handle {
        &self.handle
    }

    /// etcd's API of this member, without a socket. `client::Client::over` makes a client of it.
    /// Calls are checked like those of other clients, so they need a token if authentication is
    /// enabled. Like a clone of the [handle](Self::handle), the result keeps the member's threads
    /// running if the member is dropped without [`stop`](Self::stop).
    #[must_use]
    pub fn services(&self) -> Services {
        self.api.services()
    }

    /// Waits until the member has ended by itself: it was removed from its cluster, or it failed.
    ///
    /// # Errors
    ///
    /// When it failed. A journal's member also returns [`Ending::Removed`] as an error, because it
    /// may only have expired. It can start again after [`stop`](Self::stop). Also call `stop` after
    /// a [loss](Ending::is_journal_loss), so that the member's data is on its disk.
    pub async fn ended(&self) -> Result<(), Error> {
        match self.handle.ended().await {
            Ending::Asked => Ok(()),
            Ending::Removed if self.plan.chosen.journal.is_none() => {
                let error = "the member has been permanently removed from the cluster";
                info!("{error}");
                warn!("error" = error, "server error");
                warn!("data-dir used by this member must be removed");
                Ok(())
            }
            ending => Err(Error::Ended(ending)).inspect_err(|error| self.plan.note_damage(error)),
        }
    }

    /// Stops the member. It answers the requests in progress, transfers leadership to another
    /// member if there is one, and ends.
    ///
    /// # Errors
    ///
    /// When the member fails while it stops.
    pub async fn stop(self) -> Result<(), Error> {
        let Self { plan, handle, clients, pages, checks, peers, diagnostics, .. } = self;
        let config = &plan.config;
        let closing = |message: &str| {
            info!(
                "name" = config.name,
                "data-dir" = %config.data_dir.display(),
                "advertise-peer-urls" = ?config.advertise_peer_urls.to_strings(),
                "advertise-client-urls" = ?config.advertise_client_urls.to_strings(),
                "{message}"
            );
        };
        closing("closing etcd server");
        // Requests in progress need the member, so the clients' server ends first. The member needs
        // its peers to complete them, so the peers' server ends after it.
        clients.end().await;
        if let Some(pages) = pages {
            pages.end().await;
        }
        let ending = handle.stop().await;
        log_peer_traffic(config, "stopping serving");
        peers.end().await;
        log_peer_traffic(config, "stopped serving");
        if let Some(checks) = checks {
            checks.end().await;
        }
        diagnostics.stop().await;
        closing("closed etcd server");
        match ending {
            Ending::Asked | Ending::Removed => Ok(()),
            ending => Err(Error::Ended(ending)),
        }
    }
}

/// Starts the member's threads and its transport. Returns the thread for peers again.
async fn start(
    plan: &Arc<Plan>,
    begun: Begun,
    among_peers: AmongPeers,
    workers: Workers,
) -> Result<(Handle, Carried, Workers), Error> {
    match blocking(plan, |plan| plan.start(begun, among_peers)).await {
        Ok((handle, carried)) => Ok((handle, carried, workers)),
        Err(error) => {
            plan.note_damage(&error);
            // The transport may have sockets on that thread. They are free when this returns.
            workers.end().await;
            Err(error)
        }
    }
}

/// Binds the peer URLs, and listens on the client URLs.
async fn bind(config: &Config, ports: Ports) -> Result<(Bound, Listening), Error> {
    info!(
        "listen-peer-urls" = ?config.listen_peer_urls.to_strings(),
        "configuring peer listeners"
    );
    let peers = Bound::bind(&config.listen_peer_urls, ports).await?;
    info!(
        "listen-client-urls" = ?config.listen_client_urls.to_strings(),
        "configuring client listeners"
    );
    // As with etcd, clients can connect from here on, and wait until the member has joined.
    let clients = Bound::bind(&config.listen_client_urls, ports).await?.listen()?;
    Ok((peers, clients))
}

async fn bind_if_any(urls: Option<&Urls>, ports: Ports) -> Result<Option<Bound>, Error> {
    let Some(urls) = urls else { return Ok(None) };
    Ok(Some(Bound::bind(urls, ports).await?))
}

/// Logs the settings, and warns if a limit is very high or a part keeps nothing on disk.
fn introduce(config: &Config, chosen: &ChosenParts, data: &DataDir, release: &str) {
    let (kind, message) = if data.has_log {
        ("member", "server has already been initialized")
    } else {
        ("empty", "Initialize and start etcd server")
    };
    info!("data-dir" = %config.data_dir.display(), "dir-type" = kind, "{message}");
    let fields = config.shown(data.has_log, release);
    let fields = fields.into_iter().map(|(name, value)| format!("\"{name}\":{value}"));
    // One field for all; see `log::FIELDS`.
    let fields = format!("{{{}}}", fields.collect::<Vec<_>>().join(","));
    info!(fields = %fields, "starting an etcd server");
    match config.local_address() {
        Some(address) => info!("LocalAddr" = %address, "setting member local address"),
        None if config.set_member_local_addr => warn!(
            "advertise-peer-urls" = ?config.advertise_peer_urls.to_strings(),
            "unable to set a member local address due to lack of suitable local addresses"
        ),
        None => {}
    }
    if config.request_bytes_max > RECOMMENDED_REQUEST_BYTES {
        warn!(
            "max-request-bytes" = config.request_bytes_max,
            "recommended-request-bytes" = RECOMMENDED_REQUEST_BYTES,
            "exceeded recommended request limit"
        );
    }
    if config.quota_bytes > Some(RECOMMENDED_QUOTA_BYTES) {
        warn!(
            "quota-size-bytes" = config.quota_bytes,
            "quota-maximum-size-bytes" = RECOMMENDED_QUOTA_BYTES,
            "quota exceeds the maximum value"
        );
    }
    let is_durable = chosen.stores.log.is_durable() && chosen.stores.engine.is_durable();
    if !is_durable && chosen.journal.is_none() {
        warn!(
            "raft-log" = chosen.stores.names.log,
            "backend" = chosen.stores.names.engine,
            "in-memory storage: all data and raft votes are lost when this member exits; as one of \
             several members it can lose data that the cluster has acknowledged"
        );
    }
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
    carried: Carried,
    workers: Workers,
    plan: &Plan,
) -> Result<Serving, Error> {
    let stop = watch::Sender::new(false);
    let serving = peers.listen()?.and(carried.visitors).serve(
        for_all_clients(carried.served),
        workers,
        Options::peers(plan.security.peers.clone()),
        stop.subscribe(),
        // Streams to peers never end by themselves, so there is no point in waiting for them.
        Duration::ZERO,
    );
    Ok(Serving::begin(stop, serving))
}

/// Serves clients at these addresses until `stop` is true.
fn serve_clients(
    listening: Listening,
    routes: ClientPort,
    plan: &Plan,
    stop: watch::Sender<bool>,
) -> Serving {
    let config = &plan.config;
    let options = clients_options(config, plan.security.clients.clone());
    let answers = move |Client { address, certificate, is_secure }, holder: Option<Holder>| {
        let mut connection = Connection::default();
        connection.address = address;
        connection.certificate = certificate;
        connection.is_secure = is_secure;
        connection.budget = holder.map(ConnectionBudget::within).unwrap_or_default();
        routes.on(connection)
    };
    let (told, drain) = (stop.subscribe(), config.request_timeout());
    let memory = plan.resources.memory.clone();
    // The default limit leaves at least a third of itself unused. Idle connections may take most of
    // that, so that a small container serves thousands of clients.
    let spare = config.cluster.memory_limit.map_or(memory.limit() / 4, |_| 0);
    let listening = listening.within(memory).with_spare(spare.try_into().unwrap_or(usize::MAX));
    let serving = listening.serve_with_holders(answers, Workers::threads(), options, told, drain);
    Serving::begin(stop, serving)
}

/// Serves the metrics URLs, also while the member waits for its cluster.
fn serve_checks(bound: Bound, api: &Api, plan: &Plan) -> Result<Serving, Error> {
    let config = &plan.config;
    let listening = bound.listen()?;
    for url in config.listen_metrics_urls.iter().flat_map(Urls::iter) {
        info!("address" = %url, "serving metrics");
    }
    let stop = watch::Sender::new(false);
    let told = stop.subscribe();
    let options = clients_options(config, plan.security.metrics.clone());
    let workers = Workers::threads();
    let serving =
        listening.serve(for_all_clients(api.checks()), workers, options, told, Duration::ZERO);
    Ok(Serving::begin(stop, serving))
}

fn clients_options(config: &Config, acceptor: Option<Acceptor>) -> Options {
    Options::clients(config.concurrent_streams_max, config.keepalive, acceptor)
}

/// Logs the peer URLs, and the client URLs that are served after the member has joined its cluster.
fn announce_peers(config: &Config, id: NodeId) {
    let metrics = config.listen_metrics_urls.as_ref().map_or_else(Vec::new, Urls::to_strings);
    info!(
        "local-member-id" = %id,
        "initial-advertise-peer-urls" = ?config.advertise_peer_urls.to_strings(),
        "listen-peer-urls" = ?config.listen_peer_urls.to_strings(),
        "advertise-client-urls" = ?config.advertise_client_urls.to_strings(),
        "listen-client-urls" = ?config.listen_client_urls.to_strings(),
        "listen-metrics-urls" = ?metrics,
        "now serving peer/client/metrics"
    );
    log_peer_traffic(config, "serving");
}

fn log_peer_traffic(config: &Config, doing: &str) {
    for url in config.listen_peer_urls.iter() {
        info!("address" = url.address(), "{doing} peer traffic");
    }
}

/// Logs that the cluster knows this member. Warns if the cluster has users whose permissions the
/// peer URLs do not protect.
fn announce_membership(Plan { config, security, .. }: &Plan, handle: &Handle) {
    if handle.peek(|state| state.auth.is_enabled()) {
        security.warn_of_open_peer_urls(&config.listen_peer_urls);
    }
    let identity = handle.identity();
    let client_urls = config.advertise_client_urls.to_strings().join(" ");
    info!(
        "local-member-id" = %identity.node,
        "local-member-attributes" = format!("{{Name:{} ClientURLs:[{client_urls}]}}", config.name),
        "cluster-id" = %identity.cluster,
        "publish-timeout" = ?config.request_timeout(),
        "published local member to cluster through raft"
    );
}

/// Logs the client URLs, and whether they use TLS.
fn announce(config: &Config) {
    info!("service" = "", "status" = "SERVING", "grpc service status changed");
    for url in config.listen_client_urls.iter() {
        let how = if url.is_secure() {
            "serving client traffic securely"
        } else {
            "serving client traffic insecurely; this is strongly discouraged!"
        };
        info!("traffic" = "grpc+http", "address" = url.address(), "{how}");
    }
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

/// Waits until the cluster knows the member, and the member has applied what the cluster has
/// committed. Also returns if the member ends before.
async fn joined(plan: &Plan, handle: &Handle) -> Result<(), Error> {
    let mut joined = handle.ready().await;
    while joined.is_ok() {
        // A restarted member already knows its cluster, but the cluster must also have a leader.
        match handle.linearize().await {
            Ok(()) => return Ok(()),
            Err(host::Error::Stopped) => joined = Err(host::Error::Stopped),
            Err(_) => sleep(JOIN_PAUSE).await,
        }
    }
    // The stop syncs the engine, which is all that a journal's member stores.
    let has_journal = plan.chosen.journal.is_some();
    Err(Error::Ended(if has_journal { handle.stop().await } else { handle.ended().await }))
}

fn is_open(handle: &Handle) -> bool {
    handle.peek(|state| state.open_version().is_some())
}

/// Checks that the peers of a member of an open cluster check permissions as it does. Then waits
/// until it has compared their data.
async fn check_beside_etcd(plan: &Plan, handle: &Handle) -> Result<(), Error> {
    if handle.peek(|state| state.auth.is_enabled() && state.out_of_service().is_none())
        && let Some((id, release)) = outdated_peer(plan, handle).await
    {
        if !plan.config.cluster.allow_outdated_etcd {
            return Err(Error::Bootstrap(survey::outdated_etcd(id, release)));
        }
        warn!("remote-peer-id" = %id, "serving beside an outdated etcd; the data can differ");
    }
    if handle.compare_beside_etcd().await.is_err() {
        return Err(Error::Ended(handle.ended().await));
    }
    Ok(())
}

/// A member that runs an etcd that does not check all permissions, and its release. All members are
/// probed, because a member can join before its transport has heard from each of them.
async fn outdated_peer(plan: &Plan, handle: &Handle) -> Option<(NodeId, [u16; 3])> {
    let mut others: Vec<_> = handle.published().members.current.values().cloned().collect();
    others.retain(|member| member.id != handle.identity().node.0);
    let expected = Expected::Id(handle.identity().cluster);
    let others =
        ask::programs(others, &expected, &plan.reach(), plan.config.connect_timeout()).await;
    others
        .iter()
        .find_map(|other| Some((NodeId(other.member.id), other.outdated_release()?)))
        .or_else(|| handle.etcd_without(ApplyRule::PermissionsInTransactions))
}

/// How users log in. Reads the files with the keys of tokens.
fn logins(config: &Config) -> Result<Logins, Error> {
    let tokens = AuthToken::parse(&config.auth_token);
    Ok(Logins {
        tokens: tokens.map_err(|error| Error::Bootstrap(error.to_string()))?,
        passwords: Passwords::new(config.bcrypt_cost),
        by_certificate: config.client_tls.asks_clients,
    })
}

/// The API of a member, and the service of its client URLs. Its metrics show facts about the
/// program, and settings.
fn api_of(
    handle: &Handle,
    plan: &Plan,
    release: &'static str,
    logins: Logins,
    diagnostics: &Diagnostics,
    stopping: watch::Receiver<bool>,
) -> (Api, ClientPort) {
    let (config, limits) = (&plan.config, api_options(plan));
    let facts = ProgramInfo { features: config.features(), runtime: GO_VERSION, release };
    let mut introduction = host::Introduction::default();
    introduction.release = release.to_owned();
    introduction.is_replica = config.cluster.learner_serves;
    handle.introduce(introduction);
    let api = Api::new(handle.clone(), limits, logins, stopping.clone()).with_facts(facts);
    let api = if config.cluster.learner_serves { api.with_serving_learner() } else { api };
    let api = if config.cluster.hide_tenant_metrics { api.without_tenant_metrics() } else { api };
    let settings = config.shared_settings();
    let api = api.with_metrics(move |page| {
        for (name, value) in &settings {
            page.add("etcdd_setting", &[("name", *name), ("value", value.as_str())], true);
        }
    });
    let mut options = port::Options::new(limits.message_bytes_max(), stopping);
    // A member drops a call when its client cancels it.
    options.reads_timeouts = false;
    options.slow_request = config.warning_request_duration;
    options.metrics =
        if config.extensive_metrics { MetricsLevel::Extensive } else { MetricsLevel::Basic };
    options.tracers.clone_from(&diagnostics.tracers);
    options.hooks = api.hooks();
    let http = &config.http;
    let access = Access::new(http.cors.iter().collect(), http.host_whitelist.iter().collect());
    let (has_gateway, has_v2) = (http.enable_grpc_gateway, config.cluster.enable_v2);
    let console = config.cluster.enable_console.then(|| ConsoleSettings {
        name: config.name.clone(),
        asks_for_certificates: config.client_tls.asks_clients
            || config.client_tls.trusted.is_some(),
        client_urls: config.advertise_client_urls.to_strings(),
        host_whitelist: http.host_whitelist.iter().cloned().collect(),
    });
    let front_ends = FrontEnds { access, options, has_gateway, has_v2, console };
    let (api, port) = front_ends.serve(api);
    (api, port.with_router(diagnostics.pages.clone()))
}

fn api_options(Plan { config, chosen, .. }: &Plan) -> api::Options {
    api::Options {
        txn_ops_max: config.txn_ops_max,
        request_bytes_max: config.request_bytes_max,
        quota: state::Quota { bytes_max: config.quota_bytes },
        election_timeout: config.election_timeout,
        slow_read: config.warning_apply_duration,
        peer_schemes: chosen.transport.schemes(),
    }
}
