//! The client and its options.

use std::sync::Arc;
use std::time::Duration;

use locks::Unfinished;
use tokio::runtime::Handle;
use tokio::time::Instant;
use tonic::Request;
use tonic::metadata::MetadataValue;

use crate::error::Error;
use crate::pool::Pool;
use crate::tokens::{Credentials, Token, Tokens};
use crate::watch::Sessions;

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
    pub(crate) tokens: Arc<Tokens>,
    pub(crate) sessions: Arc<Sessions>,
    pub(crate) timeout: Option<Duration>,
    pub(crate) require_leader: bool,
    /// For requests that continue after their callers have gone.
    pub(crate) runtime: Handle,
    pub(crate) unfinished: Unfinished,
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
        let pool = Arc::new(Pool::new(&options)?);
        let tokens = Arc::new(Tokens::new(&pool, options.credentials.as_ref())?);
        Ok(Self {
            sessions: Arc::new(Sessions::new(&pool, &tokens)),
            pool,
            tokens,
            timeout: options.timeout,
            require_leader: false,
            runtime: Handle::current(),
            unfinished: Unfinished::default(),
            options: Arc::new(options),
        })
    }

    /// A client of one member, with the same options. It is for requests that concern this member
    /// and not the whole cluster.
    ///
    /// # Errors
    ///
    /// When this endpoint is invalid, or when the TLS files cannot be used.
    pub fn at(&self, endpoint: &str) -> Result<Self, Error> {
        Ok(self.separate(vec![endpoint.to_owned()])?.with_timeout(self.options.timeout))
    }

    /// A client with connections of its own to these members of the same cluster. It has the same
    /// options and the same timeout, and does not need to log in again.
    ///
    /// # Errors
    ///
    /// As [`Client::new`].
    pub fn separate(&self, endpoints: Vec<String>) -> Result<Self, Error> {
        let client = Self::new(Options { endpoints, ..(*self.options).clone() })?;
        // All members accept the same tokens.
        client.tokens.adopt(&self.tokens);
        Ok(Self { unfinished: self.unfinished.clone(), timeout: self.timeout, ..client })
    }

    /// The endpoints, as they were given.
    pub fn endpoints(&self) -> &[String] {
        &self.options.endpoints
    }

    /// The same client with another timeout.
    pub fn with_timeout(&self, timeout: Option<Duration>) -> Self {
        Self { timeout, ..self.clone() }
    }

    /// The same client, except that members without a leader reject its calls and end its watches.
    pub fn requiring_leader(&self) -> Self {
        Self { require_leader: true, ..self.clone() }
    }

    /// When a call that begins now must end.
    pub(crate) fn deadline(&self) -> Option<Instant> {
        self.timeout.map(|timeout| Instant::now() + timeout)
    }

    pub(crate) fn request<M>(&self, message: M, token: &Token) -> Request<M> {
        let mut request = Request::new(message);
        token.add_to(&mut request);
        if self.require_leader {
            require_leader(&mut request);
        }
        request
    }
}

/// Adds the metadata by which etcd's clients ask a member to reject the request if it has no
/// leader.
pub(crate) fn require_leader<M>(request: &mut Request<M>) {
    request.metadata_mut().insert("hasleader", MetadataValue::from_static("true"));
}
