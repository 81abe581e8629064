//! The client and its options.

use std::sync::Arc;
use std::time::Duration;

use locks::PendingLockRequests;
use services::{Caller, Connection, Services};
use tokio::runtime::Handle;
use tokio::time::Instant;

use crate::error::Error;
use crate::pool::{CommonNamePolicy, Pool};
use crate::tokens::{ClientToken, Credentials, TokenCache};
use crate::watch::WatchSessions;

/// The endpoints and connection settings of a [`Client`].
#[derive(Clone, Debug)]
pub struct Options {
    /// The endpoints of the members: `host:port`, a URL with the scheme `http` or `https`, or the
    /// path of a Unix socket after `unix://` or `unixs://`.
    pub endpoints: Vec<String>,
    /// The TLS settings for all endpoints except `http` URLs. Without settings, the client uses TLS
    /// only for `https` and `unixs` endpoints, and trusts the system's root CAs.
    pub tls: Option<tls::Settings>,
    /// The credentials that identify the user. A cluster with authentication enabled requires
    /// either these or a client certificate in `tls`.
    pub credentials: Option<Credentials>,
    /// The timeout for connecting to a member. The same timeout then applies to the member's
    /// response to the HTTP/2 preface. Zero means no limit.
    pub connect_timeout: Duration,
    /// The timeout of a call, including all retries. `None` means no limit.
    pub timeout: Option<Duration>,
    /// The HTTP/2 keep-alive interval: the client sends a ping after receiving nothing for this
    /// long while requests are in flight. Values below 10 s are raised to 10 s, because servers
    /// close connections that ping too often.
    pub keep_alive_every: Duration,
    /// How long the client waits for a ping acknowledgement before it closes the connection. Zero
    /// means 20 s, as in Go's gRPC clients.
    pub keep_alive_timeout: Duration,
    /// The maximum size of a received message, in bytes.
    pub receive_bytes_max: usize,
    /// The maximum size of a sent message, in bytes.
    pub send_bytes_max: usize,
    /// Whether to connect through the proxy in `HTTPS_PROXY`, if that is set.
    pub uses_https_proxy: bool,
}

impl Options {
    /// Creates options with the defaults of etcd's clients, and a timeout of five seconds.
    pub fn new(endpoints: impl IntoIterator<Item = impl Into<String>>) -> Self {
        Self {
            endpoints: endpoints.into_iter().map(Into::into).collect(),
            tls: None,
            credentials: None,
            connect_timeout: Duration::from_secs(2),
            timeout: Some(Duration::from_secs(5)),
            keep_alive_every: Duration::from_secs(10),
            keep_alive_timeout: Duration::from_secs(6),
            receive_bytes_max: i32::MAX as usize,
            send_bytes_max: 2 << 20,
            uses_https_proxy: true,
        }
    }
}

/// A client for one cluster. Clones share its connections and watch streams.
#[derive(Clone, Debug)]
pub struct Client {
    pub(crate) pool: Arc<Pool>,
    pub(crate) tokens: Arc<TokenCache>,
    pub(crate) watch_sessions: Arc<WatchSessions>,
    pub(crate) timeout: Option<Duration>,
    pub(crate) require_leader: bool,
    pub(crate) waits_at_rate_limit: bool,
    /// See [`Client::retrying_for`].
    pub(crate) retry_period: Option<Duration>,
    /// Runs background requests that outlive their callers, such as releasing a dropped lock.
    pub(crate) runtime: Handle,
    pub(crate) pending_lock_requests: PendingLockRequests,
    options: Arc<Options>,
}

impl Client {
    /// Creates a client that connects on first use. Its connections run on the current Tokio
    /// runtime.
    ///
    /// # Errors
    ///
    /// Fails if there is no endpoint, an endpoint is invalid, or the TLS files or credentials are
    /// unusable. The credentials are not checked against the cluster until the first call.
    pub fn new(options: Options) -> Result<Self, Error> {
        Self::connect_lazy(options, CommonNamePolicy::Allowed)
    }

    /// Creates a client for a proxy, which serves the cluster's API through [`Client::remote`].
    ///
    /// Members treat the common name of a client certificate as a user name. So this client, and
    /// all clients derived from it, never present a certificate that has one. If the certificate
    /// file is replaced by such a certificate, the client logs this and keeps using the previous
    /// one.
    ///
    /// # Errors
    ///
    /// Fails like [`Client::new`], or if the certificate has a common name.
    pub fn for_proxy(options: Options) -> Result<Self, Error> {
        Self::connect_lazy(options, CommonNamePolicy::Refused)
    }

    /// Creates an in-process client, which calls `services` (an implementation of the client API)
    /// directly instead of over a socket. Use it to reach a member in this process. Must be called
    /// within a Tokio runtime.
    ///
    /// The client has no endpoints and no message size limits, and uses the default timeout. See
    /// [`Client::with_credentials`] and [`Client::with_timeout`].
    pub fn over(services: Services) -> Self {
        Self::from_pool(Arc::new(Pool::in_process(services)), Options::new(Vec::<String>::new()))
            .expect("only credentials can be invalid, and there are none")
    }

    /// Like [`Client::over`], but for a protocol front end, such as the v2 API, that is serving a
    /// request on `connection`. Calls count against that connection's memory budget and request
    /// queues. The connection's certificate is not used to identify a user.
    pub fn over_connection(services: Services, connection: &Arc<Connection>) -> Self {
        let mut caller = Caller::default();
        caller.connection = Arc::clone(connection);
        caller.is_forwarded = true;
        let pool = Pool::in_process(services).with_base_caller(caller);
        Self::from_pool(Arc::new(pool), Options::new(Vec::<String>::new()))
            .expect("only credentials can be invalid, and there are none")
    }

    fn connect_lazy(options: Options, common_name: CommonNamePolicy) -> Result<Self, Error> {
        Self::from_pool(Arc::new(Pool::new(&options, common_name)?), options)
    }

    pub(crate) fn from_pool(pool: Arc<Pool>, options: Options) -> Result<Self, Error> {
        let tokens = Arc::new(TokenCache::new(&pool, options.credentials.as_ref())?);
        Ok(Self {
            watch_sessions: Arc::new(WatchSessions::new(&pool, &tokens)),
            pool,
            tokens,
            timeout: options.timeout,
            require_leader: false,
            waits_at_rate_limit: false,
            retry_period: None,
            runtime: Handle::current(),
            pending_lock_requests: PendingLockRequests::default(),
            options: Arc::new(options),
        })
    }

    /// Returns a client for a single member, with the same options. Use it for per-member requests
    /// such as status or defragmentation. A client created by [`Client::over`] ignores the
    /// endpoint.
    ///
    /// # Errors
    ///
    /// Fails if the endpoint is invalid or the TLS files are unusable.
    pub fn at(&self, endpoint: &str) -> Result<Self, Error> {
        Ok(self.separate(vec![endpoint.to_owned()])?.with_timeout(self.options.timeout))
    }

    /// Returns a client with its own connections to `endpoints`, which must belong to the same
    /// cluster. It has the same options and timeout, and reuses the auth token. A client created by
    /// [`Client::over`] ignores the endpoints, and returns a client for the same services.
    ///
    /// # Errors
    ///
    /// Fails like [`Client::new`].
    pub fn separate(&self, endpoints: Vec<String>) -> Result<Self, Error> {
        let options = (*self.options).clone();
        // Only an in-process client has no endpoints.
        let client = if options.endpoints.is_empty() {
            Self::from_pool(Arc::clone(&self.pool), options)?
        } else {
            Self::connect_lazy(Options { endpoints, ..options }, self.pool.common_name_policy)?
        };
        // All members accept the same tokens.
        client.tokens.copy_from(&self.tokens);
        Ok(Self {
            pending_lock_requests: self.pending_lock_requests.clone(),
            timeout: self.timeout,
            ..client
        })
    }

    /// Sends all later calls of this client and its clones to other endpoints of the same cluster.
    /// Open streams keep their connections, and [`Client::endpoints`] does not change. A client
    /// created by [`Client::over`] ignores the endpoints.
    ///
    /// # Errors
    ///
    /// Fails like [`Client::new`], in which case the client keeps its current endpoints.
    pub fn redirect(&self, endpoints: Vec<String>) -> Result<(), Error> {
        if !self.options.endpoints.is_empty() {
            let options = Options { endpoints, ..(*self.options).clone() };
            self.pool.replace(Pool::new(&options, self.pool.common_name_policy)?);
        }
        Ok(())
    }

    /// Returns the endpoints that the client was created with.
    pub fn endpoints(&self) -> &[String] {
        &self.options.endpoints
    }

    /// Returns a clone of this client with a different timeout.
    pub fn with_timeout(&self, timeout: Option<Duration>) -> Self {
        Self { timeout, ..self.clone() }
    }

    /// Returns a clone of this client that limits retries. A call without a timeout then stops
    /// connecting and retrying after `time`. A connected member still has unlimited time to
    /// respond.
    pub fn retrying_for(&self, time: Duration) -> Self {
        Self { retry_period: Some(time), ..self.clone() }
    }

    /// Returns a clone of this client whose calls wait for up to a minute while the user is rate
    /// limited. The wait does not count toward the timeout.
    pub fn waiting_at_rate_limit(&self) -> Self {
        Self { waits_at_rate_limit: true, ..self.clone() }
    }

    /// Returns a client for another user. It shares this client's connections, but not its tokens
    /// or watch streams.
    ///
    /// # Errors
    ///
    /// Fails if a token contains characters that are invalid in gRPC metadata. The credentials are
    /// not checked against the cluster until the first call.
    pub fn with_credentials(&self, credentials: Credentials) -> Result<Self, Error> {
        let tokens = Arc::new(TokenCache::new(&self.pool, Some(&credentials))?);
        let watch_sessions = Arc::new(WatchSessions::new(&self.pool, &tokens));
        let options = Options { credentials: Some(credentials), ..(*self.options).clone() };
        Ok(Self { tokens, watch_sessions, options: Arc::new(options), ..self.clone() })
    }

    /// Returns a clone of this client that requires a leader: a member without one rejects its
    /// calls and ends its watches.
    pub fn requiring_leader(&self) -> Self {
        Self { require_leader: true, ..self.clone() }
    }

    /// Returns the deadline for a call that starts now.
    pub(crate) fn deadline(&self) -> Option<Instant> {
        self.timeout.map(|timeout| Instant::now() + timeout)
    }

    /// Builds the per-call context (`Caller`) for a request that carries `token`.
    pub(crate) fn caller(&self, token: &ClientToken) -> Caller {
        let mut caller = self.pool.caller();
        token.add_to(&mut caller);
        caller.requires_leader = self.require_leader;
        caller
    }
}
