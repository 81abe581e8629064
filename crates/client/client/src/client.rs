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

/// Where a client finds the members, and how it connects to them.
#[derive(Clone, Debug)]
pub struct Options {
    /// The endpoints of the members: `host:port`, a URL with the scheme `http` or `https`, or the
    /// path of a Unix socket after `unix://` or `unixs://`.
    pub endpoints: Vec<String>,
    /// The TLS settings for all endpoints except `http` URLs. Without settings, the client uses TLS
    /// only for `https` and `unixs` endpoints, and trusts the system's certificate authorities.
    pub tls: Option<tls::Settings>,
    /// By what the members recognize the user. Clusters that use authentication require
    /// credentials, or a client certificate in `tls`.
    pub credentials: Option<Credentials>,
    /// How long connecting to a member may take, and then its answer to the preface of HTTP/2.
    pub connect_timeout: Duration,
    /// How long a call may take, including all its attempts. `None` means no limit.
    pub timeout: Option<Duration>,
    /// How long nothing may arrive on a connection with open requests before the client sends a
    /// ping. Less than 10 s counts as 10 s, because servers close connections that send pings too
    /// often.
    pub keep_alive_every: Duration,
    /// How long a member may take to answer a ping before the client closes the connection.
    pub keep_alive_timeout: Duration,
    /// The longest message that the client accepts, in bytes.
    pub receive_bytes_max: usize,
    /// The longest message that the client sends, in bytes.
    pub send_bytes_max: usize,
}

impl Options {
    /// The defaults of etcd's clients, and a timeout of five seconds.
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
        }
    }
}

/// A client of one cluster. Clones share its connections and its watch streams.
#[derive(Clone, Debug)]
pub struct Client {
    pub(crate) pool: Arc<Pool>,
    pub(crate) tokens: Arc<TokenCache>,
    pub(crate) watch_sessions: Arc<WatchSessions>,
    pub(crate) timeout: Option<Duration>,
    pub(crate) require_leader: bool,
    pub(crate) waits_at_rate_limit: bool,
    pub(crate) retry_time: Option<Duration>,
    /// For requests that continue after their callers have gone.
    pub(crate) runtime: Handle,
    pub(crate) lock_requests: PendingLockRequests,
    options: Arc<Options>,
}

impl Client {
    /// Creates a client. It connects when it is first used. Its connections run on the Tokio
    /// runtime on which this function is called.
    ///
    /// # Errors
    ///
    /// When there is no endpoint, when an endpoint is invalid, or when the TLS files or the
    /// credentials cannot be used. Members check credentials later.
    pub fn new(options: Options) -> Result<Self, Error> {
        Self::connect_lazy(options, CommonNamePolicy::Allowed)
    }

    /// Creates a client for [`Client::remote`]. It never presents a certificate with a common name,
    /// and neither do the clients that are made from it. If such a certificate replaces its own, it
    /// logs that and keeps the former one.
    ///
    /// # Errors
    ///
    /// As [`Client::new`], and when the certificate has a common name.
    pub fn for_proxy(options: Options) -> Result<Self, Error> {
        Self::connect_lazy(options, CommonNamePolicy::Refused)
    }

    /// Creates a client that calls an implementation of the contract, without a socket: for example
    /// a member in this process. Call this function on a Tokio runtime.
    ///
    /// The client has no endpoints, no limits for the size of messages, and the default timeout.
    /// See [`Client::with_credentials`] and [`Client::with_timeout`].
    pub fn over(services: Services) -> Self {
        Self::from_pool(Arc::new(Pool::in_process(services)), Options::new(Vec::<String>::new()))
            .expect("only credentials can be invalid, and there are none")
    }

    /// The same as [`Client::over`], for a front end that answers a request. Its calls use the
    /// budget and the queues of the request's connection, whose certificate identifies no user.
    pub fn over_connection(services: Services, connection: &Arc<Connection>) -> Self {
        let mut caller = Caller::default();
        (caller.connection, caller.is_forwarded) = (Arc::clone(connection), true);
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
            retry_time: None,
            runtime: Handle::current(),
            lock_requests: PendingLockRequests::default(),
            options: Arc::new(options),
        })
    }

    /// A client of one member, with the same options. It is for requests that concern this member
    /// and not the whole cluster. A client from [`Client::over`] ignores the endpoint.
    ///
    /// # Errors
    ///
    /// When this endpoint is invalid, or when the TLS files cannot be used.
    pub fn at(&self, endpoint: &str) -> Result<Self, Error> {
        Ok(self.separate(vec![endpoint.to_owned()])?.with_timeout(self.options.timeout))
    }

    /// A client with connections of its own to these members of the same cluster. It has the same
    /// options and the same timeout, and does not need to log in again. A client from
    /// [`Client::over`] ignores the endpoints, and returns a client of the same services.
    ///
    /// # Errors
    ///
    /// As [`Client::new`].
    pub fn separate(&self, endpoints: Vec<String>) -> Result<Self, Error> {
        let options = (*self.options).clone();
        // Only a client without a socket has no endpoints.
        let client = if options.endpoints.is_empty() {
            Self::from_pool(Arc::clone(&self.pool), options)?
        } else {
            Self::connect_lazy(Options { endpoints, ..options }, self.pool.common_name)?
        };
        // All members accept the same tokens.
        client.tokens.copy_from(&self.tokens);
        Ok(Self { lock_requests: self.lock_requests.clone(), timeout: self.timeout, ..client })
    }

    /// Sends the further calls of this client and of its clones to other endpoints of the same
    /// cluster. Open streams keep their connections. [`Client::endpoints`] does not change. A
    /// client from [`Client::over`] ignores the endpoints.
    ///
    /// # Errors
    ///
    /// As [`Client::new`]. The client then keeps its endpoints.
    pub fn redirect(&self, endpoints: Vec<String>) -> Result<(), Error> {
        if !self.options.endpoints.is_empty() {
            let options = Options { endpoints, ..(*self.options).clone() };
            self.pool.replace(Pool::new(&options, self.pool.common_name)?);
        }
        Ok(())
    }

    /// The endpoints, as they were given.
    pub fn endpoints(&self) -> &[String] {
        &self.options.endpoints
    }

    /// The same client with another timeout.
    pub fn with_timeout(&self, timeout: Option<Duration>) -> Self {
        Self { timeout, ..self.clone() }
    }

    /// The same client, whose calls without a timeout connect and retry only for this long. A
    /// connected member still has unlimited time to respond.
    pub fn retrying_for(&self, time: Duration) -> Self {
        Self { retry_time: Some(time), ..self.clone() }
    }

    /// The same client, whose calls wait for up to a minute while the user is at its rate limit.
    /// That time does not count toward the timeout.
    pub fn waiting_at_rate_limit(&self) -> Self {
        Self { waits_at_rate_limit: true, ..self.clone() }
    }

    /// The same client for another user. It shares the connections, but not the tokens and the
    /// watch streams.
    ///
    /// # Errors
    ///
    /// When a token contains characters that requests cannot contain. Members check credentials
    /// later.
    pub fn with_credentials(&self, credentials: Credentials) -> Result<Self, Error> {
        let tokens = Arc::new(TokenCache::new(&self.pool, Some(&credentials))?);
        let watch_sessions = Arc::new(WatchSessions::new(&self.pool, &tokens));
        let options = Options { credentials: Some(credentials), ..(*self.options).clone() };
        Ok(Self { tokens, watch_sessions, options: Arc::new(options), ..self.clone() })
    }

    /// The same client, except that members without a leader reject its calls and end its watches.
    pub fn requiring_leader(&self) -> Self {
        Self { require_leader: true, ..self.clone() }
    }

    /// When a call that begins now must end.
    pub(crate) fn deadline(&self) -> Option<Instant> {
        self.timeout.map(|timeout| Instant::now() + timeout)
    }

    /// The caller of a call with this token.
    pub(crate) fn caller(&self, token: &ClientToken) -> Caller {
        let mut caller = self.pool.caller();
        token.add_to(&mut caller);
        caller.requires_leader = self.require_leader;
        caller
    }
}
