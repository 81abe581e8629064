//! The web console's data source (the local member, a remote cluster or a file), and the clients
//! through which each request reaches it with its own credentials.

use std::collections::BTreeMap;
use std::sync::Arc;

use client::{Client, Credentials, Error, Options};
use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use services::{Connection, Services};
use tokio::runtime::Handle;

/// The maximum number of cached member connections. Clusters have fewer members, so only the URLs
/// of removed members can fill the cache.
const CONNECTIONS_MAX: usize = 32;

/// Why the console cannot connect to a member of the cluster.
#[derive(Debug, thiserror::Error)]
pub(crate) enum UnreachableMember {
    #[error(
        "the members require client certificates, and a member's console has none; use etcdctl \
         console"
    )]
    NoCertificate,
    #[error("this URL has no TLS, so the console does not send your token to it")]
    NoTls,
    #[error("the member has not started")]
    NotStarted,
    #[error("another member answers at {url}")]
    OtherMember { url: String },
    #[error(transparent)]
    Client(#[from] Error),
    #[error("{}", .0.message())]
    Status(services::Status),
}

type RenderMetrics = dyn Fn() -> BoxFuture<'static, String> + Send + Sync;

/// The member, cluster or file that a console shows. It must be created inside a Tokio runtime.
pub struct ConsoleSource {
    pub(crate) kind: SourceKind,
    pub(crate) name: String,
    pub(crate) etcdctl_flags: Vec<String>,
    /// The name of the user that `client` authenticates as, if known.
    pub(crate) user: Option<String>,
    /// The client for requests that carry no token.
    pub(crate) client: Client,
    /// Renders the metrics of the member in this process.
    pub(crate) metrics: Option<Arc<RenderMetrics>>,
    /// Cached clients for individual members, by URL. They never hold a request's token.
    member_clients: Mutex<BTreeMap<String, Client>>,
    /// The runtime for those clients' connections, which outlive the request that opened them.
    runtime: Handle,
}

/// Whether a member's TLS client URLs require a client certificate.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ClientCertificates {
    /// Clients without a certificate are accepted.
    Optional,
    /// Clients without a certificate are rejected. The console assumes the same for the other
    /// members.
    Required,
}

pub(crate) enum SourceKind {
    Member(Box<Services>, ClientCertificates),
    Cluster(Option<Box<tls::Settings>>),
    File,
}

impl ConsoleSource {
    /// Creates a source for the member in this process.
    #[must_use]
    pub fn member(name: &str, services: Services, certificates: ClientCertificates) -> Self {
        let client = Client::over(services.clone());
        Self::new(SourceKind::Member(Box::new(services), certificates), name, client)
    }

    /// Creates a source for the cluster that `client` connects to, given its TLS settings and, if
    /// known, its user name.
    #[must_use]
    pub fn cluster(client: Client, tls: Option<tls::Settings>, user: Option<String>) -> Self {
        let name = client.endpoints().join(",");
        Self { user, ..Self::new(SourceKind::Cluster(tls.map(Box::new)), &name, client) }
    }

    /// Creates a source for the snapshot file or data directory that `client` reads.
    #[must_use]
    pub fn file(path: &str, client: Client) -> Self {
        Self::new(SourceKind::File, path, client)
    }

    /// Sets the flags to include in the `etcdctl` commands that the UI displays. A member's console
    /// reveals them to every client, even without a login.
    #[must_use]
    pub fn with_etcdctl_flags(self, etcdctl_flags: Vec<String>) -> Self {
        Self { etcdctl_flags, ..self }
    }

    /// Sets a function that renders the member's `/metrics` text. The charts then include this
    /// member even if the console cannot connect to its client URLs.
    #[must_use]
    pub fn with_metrics(
        self,
        render: impl Fn() -> BoxFuture<'static, String> + Send + Sync + 'static,
    ) -> Self {
        Self { metrics: Some(Arc::new(render)), ..self }
    }

    fn new(kind: SourceKind, name: &str, client: Client) -> Self {
        Self {
            kind,
            name: name.to_owned(),
            etcdctl_flags: Vec::new(),
            user: None,
            client,
            metrics: None,
            member_clients: Mutex::default(),
            runtime: Handle::current(),
        }
    }

    fn client_at(&self, url: &str) -> Result<Client, UnreachableMember> {
        let mut clients = self.member_clients.lock();
        if let Some(client) = clients.get(url) {
            return Ok(client.clone());
        }
        let _runtime_guard = self.runtime.enter();
        let is_secure = url.starts_with("https://") || url.starts_with("unixs://");
        let client = match self.kind {
            SourceKind::Member(_, ClientCertificates::Required) if is_secure => {
                return Err(UnreachableMember::NoCertificate);
            }
            // Connect without the member's own certificate, which would give the caller the
            // permissions of its common name.
            SourceKind::Member(..) => Client::new(Options::new([url])),
            SourceKind::Cluster(_) | SourceKind::File => self.client.separate(vec![url.to_owned()]),
        };
        let client = client?;
        if clients.len() == CONNECTIONS_MAX {
            clients.clear();
        }
        clients.insert(url.to_owned(), client.clone());
        Ok(client)
    }
}

/// A [`ConsoleSource`] together with the credentials of one request.
#[derive(Clone)]
pub(crate) struct RequestLogin {
    pub(crate) source: Arc<ConsoleSource>,
    pub(crate) token: Option<Arc<str>>,
    pub(crate) client: Client,
    /// Whether the request arrived over TLS.
    is_secure: bool,
}

impl RequestLogin {
    pub(crate) fn new(
        source: &Arc<ConsoleSource>,
        connection: &Arc<Connection>,
        token: Option<Arc<str>>,
    ) -> Result<Self, Error> {
        let client = match &source.kind {
            SourceKind::Member(services, _) => {
                Client::over_connection(Services::clone(services), connection)
            }
            SourceKind::Cluster(_) | SourceKind::File => source.client.clone(),
        };
        let client = with_token(client, token.as_deref())?;
        Ok(Self { source: Arc::clone(source), token, client, is_secure: connection.is_secure })
    }

    /// Returns a client for the member at `url` that uses the request's token. Refuses to send a
    /// token that arrived over TLS to a URL without TLS.
    pub(crate) fn client_at(&self, url: &str) -> Result<Client, UnreachableMember> {
        if self.is_secure && self.token.is_some() && url.starts_with("http://") {
            return Err(UnreachableMember::NoTls);
        }
        let client = self.source.client_at(url)?;
        Ok(with_token(client, self.token.as_deref())?)
    }
}

fn with_token(client: Client, token: Option<&str>) -> Result<Client, Error> {
    match token {
        Some(token) => client.with_credentials(Credentials::Token(token.to_owned())),
        None => Ok(client),
    }
}
